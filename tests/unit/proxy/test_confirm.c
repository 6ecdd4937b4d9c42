/*
 * Runs proxy/order/confirm.c against a model shard. Its members change, its replicas lag, and its receipts and reports
 * arrive late and out of order. Whatever the proxy releases must be on every replica that could be promoted.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "proxy/order/confirm.h"

enum { SEEDS = 3000, STEPS = 300, REPLICAS = 3, IN_FLIGHT_MAX = 8 };
enum { WIRE_FIELDS = KW_RECEIPT_FIELDS + REPLICAS * KW_COPY_FIELDS, FIELD_SIZE = sizeof(uint64_t) };

static const struct kw_durability automatic = {.is_auto = true}, in_sync = {.in_sync = true};

struct wire {
    char bytes[(WIRE_FIELDS + 1) * FIELD_SIZE];
    size_t len;
};

static struct model {
    unsigned random;
    uint64_t epoch, number;
    bool is_leased, is_fenced;
    struct replica {
        bool is_member, is_promotable;
        uint64_t joined; /* the last seal that did not list it */
        uint64_t applied, told_primary;
    } replicas[REPLICAS];
    uint64_t sound; /* the last seal of a primary that was not fenced */

    struct wire in_flight[IN_FLIGHT_MAX];
    unsigned in_flight_count;
    struct kw_order_replica known[REPLICAS];
    struct kw_order_shard shard;
} model;

static unsigned choose(unsigned below) {
    return (unsigned)rand_r(&model.random) % below;
}

static void add_copy(struct wire *wire, unsigned index) {
    kw_seal_wire_put(wire->bytes + wire->len, KW_COPY_NODE, index + 1);
    kw_seal_wire_put(wire->bytes + wire->len, KW_COPY_NUMBER, model.replicas[index].told_primary);
    wire->len += (size_t)KW_COPY_FIELDS * FIELD_SIZE;
}

static struct wire seal(void) {
    struct wire wire = {.len = (size_t)KW_RECEIPT_FIELDS * FIELD_SIZE};
    unsigned members = 0;
    model.number++;
    if (!model.is_fenced) model.sound = model.number;
    for (unsigned i = 0; i < REPLICAS; i++) {
        members += model.replicas[i].is_member;
        if (model.replicas[i].is_member) add_copy(&wire, i);
    }
    for (unsigned i = 0; i < REPLICAS; i++) {
        if (!model.replicas[i].is_member) add_copy(&wire, i);
    }
    enum kw_seal_role role = model.is_leased ? KW_SEAL_LEASED : KW_SEAL_UNLEASED;
    kw_seal_wire_put(wire.bytes, KW_RECEIPT_EPOCH, model.epoch);
    kw_seal_wire_put(wire.bytes, KW_RECEIPT_NUMBER, model.number);
    kw_seal_wire_put(wire.bytes, KW_RECEIPT_ROLE, model.is_fenced ? KW_SEAL_FENCED : role);
    kw_seal_wire_put(wire.bytes, KW_RECEIPT_MEMBERS, members);
    kw_seal_wire_put(wire.bytes, KW_RECEIPT_REPLICAS, REPLICAS);
    return wire;
}

static struct kw_receipt parse(const struct wire *wire) {
    struct kw_receipt receipt;
    assert_true(kw_order_confirm_parse((struct kw_arg){wire->bytes, wire->len}, &receipt));
    return receipt;
}

static void deliver(const struct wire *wire, uint64_t now_us) {
    struct kw_receipt receipt = parse(wire);
    kw_order_confirm_take(&model.shard, &receipt, now_us);
    kw_order_confirm_update(&model.shard, model.known, REPLICAS, true);
}

static void report(unsigned index) {
    model.known[index].report = (struct kw_replica_report){index + 1, model.epoch, model.replicas[index].applied};
    kw_order_confirm_update(&model.shard, model.known, REPLICAS, true);
}

/* The numbers of the next epoch start over, so that an old report would look recent. */
static void start_epoch(void) {
    model.epoch++;
    model.number = model.sound = 0;
    for (struct replica *at = model.replicas; at < model.replicas + REPLICAS; at++)
        at->joined = at->applied = at->told_primary = 0;
}

static void set_up(unsigned seed, bool is_leased) {
    model = (struct model){.random = seed, .epoch = 1, .is_leased = is_leased};
    for (unsigned i = 0; i < REPLICAS; i++)
        model.known[i] = (struct kw_order_replica){.node = i + 1, .is_awaited = !is_leased && i > 0};
}

/* The leader's rules: a replica joins the lease before it can be promoted, and leaves it afterward. */
static void change_set(struct replica *replica) {
    if (!replica->is_member) {
        replica->is_member = model.is_leased;
        replica->joined = model.number;
    } else if (choose(4) == 0) {
        replica->is_member = replica->is_promotable = false;
    } else if (replica->applied >= replica->joined) {
        replica->is_promotable = true;
    }
}

static void step(void) {
    unsigned index = choose(REPLICAS), event = choose(32);
    struct replica *replica = &model.replicas[index];
    if (event < 8 && model.in_flight_count < IN_FLIGHT_MAX) {
        model.in_flight[model.in_flight_count++] = seal();
    } else if (event < 14 && model.in_flight_count > 0) {
        struct wire *wire = &model.in_flight[choose(model.in_flight_count)];
        deliver(wire, 1);
        *wire = model.in_flight[--model.in_flight_count];
    } else if (event < 20) {
        replica->applied += choose((unsigned)(model.number - replica->applied) + 1);
    } else if (event < 25) {
        report(index);
    } else if (event < 26) {
        replica->told_primary = replica->applied;
    } else if (event < 30) {
        change_set(replica);
    } else if (event < 31) {
        model.is_fenced = model.is_leased && choose(3) == 0;
    } else if (choose(4) == 0) {
        start_epoch();
    }
}

static void check_number(uint64_t number) {
    bool is_confirmed = kw_order_confirm_allows(&model.shard, number, automatic);
    unsigned copies = 0;
    assert_true(!is_confirmed || number <= model.sound);
    for (unsigned i = 0; i < REPLICAS; i++) {
        bool has_it = model.replicas[i].applied >= number;
        copies += has_it;
        if (is_confirmed && model.replicas[i].is_promotable) assert_true(has_it);
        if (model.known[i].is_awaited && kw_order_confirm_allows(&model.shard, number, in_sync)) assert_true(has_it);
    }
    for (unsigned wanted = 1; wanted <= KW_DURABLE_MAX; wanted++) {
        if (kw_order_confirm_allows(&model.shard, number, (struct kw_durability){.replicas = wanted & 7}))
            assert_true(copies >= wanted && is_confirmed);
    }
}

static void test_nothing_is_released_early_or_never(void **state KW_UNUSED) {
    for (unsigned seed = 1; seed <= SEEDS; seed++) {
        set_up(seed, seed % 4 > 0);
        for (unsigned i = 0; i < STEPS; i++) {
            step();
            for (uint64_t number = 1; model.shard.epoch == model.epoch && number <= model.number; number++)
                check_number(number);
        }
        model.is_fenced = false;
        struct wire last = seal();
        deliver(&last, 1);
        for (unsigned i = 0; i < REPLICAS; i++) {
            model.replicas[i].applied = model.number;
            report(i);
        }
        assert_true(
            kw_order_confirm_allows(&model.shard, model.number, (struct kw_durability){REPLICAS, .in_sync = true}));
    }
}

/* A node can take over the address of a member. */
static void test_report_counts_by_node_id(void **state KW_UNUSED) {
    set_up(1, true);
    model.replicas[0].is_member = true;
    struct wire wire = seal();
    model.known[0].report = (struct kw_replica_report){.node = 99, .epoch = model.epoch, .number = 1};
    deliver(&wire, 1);
    assert_false(kw_order_confirm_allows(&model.shard, 1, automatic));
    assert_int_equal(kw_order_confirm_count(&model.shard, 1), 0);
}

static void test_only_dirty_reads_need_a_number(void **state KW_UNUSED) {
    struct kw_receipt receipt = {.number = 9, .read_number = 7, .dirty = {"\x02\x01", 2}};
    assert_int_equal(kw_order_confirm_number(&receipt, 0, 0), 9);
    assert_int_equal(kw_order_confirm_number(&receipt, 1, 1), 0);
    assert_int_equal(kw_order_confirm_number(&receipt, 2, 2), 7);
    assert_int_equal(kw_order_confirm_number(&receipt, 3, 8), 0);
    assert_int_equal(kw_order_confirm_number(&receipt, 3, 9), 7);
    assert_int_equal(kw_order_confirm_number(&receipt, 17, 17), 9); /* it has no bit */
    receipt.role = KW_SEAL_DEPOSED;
    assert_int_equal(kw_order_confirm_number(&receipt, 1, 1), 0);
    assert_true(kw_order_confirm_number(&receipt, 2, 2) == UINT64_MAX);
    assert_true(kw_order_confirm_number(&receipt, 0, 0) == UINT64_MAX);
}

static void test_lag_counts_only_while_it_is_observed(void **state KW_UNUSED) {
    const struct kw_durability one = {.replicas = 1};
    const uint64_t second = 1000ULL * 1000;
    set_up(1, true);
    for (uint64_t now_us = 10 * second; now_us <= 12 * second; now_us += second / 2) {
        struct wire wire = seal();
        deliver(&wire, now_us);
    }
    assert_int_equal(kw_order_confirm_lag_us(&model.shard, 1), 2 * second);
    assert_false(kw_order_confirm_is_stuck(&model.shard, in_sync, 12 * second));

    struct wire wire = seal();
    deliver(&wire, 60 * second);
    assert_int_equal(kw_order_confirm_lag_us(&model.shard, 1), 0);
    assert_true(kw_order_confirm_is_stuck(&model.shard, one, 60 * second));
    model.replicas[2].applied = 1;
    report(2);
    assert_false(kw_order_confirm_is_stuck(&model.shard, one, 60 * second));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_nothing_is_released_early_or_never),
        cmocka_unit_test(test_report_counts_by_node_id),
        cmocka_unit_test(test_only_dirty_reads_need_a_number),
        cmocka_unit_test(test_lag_counts_only_while_it_is_observed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
