/* Rebalance planning, and the text format of migration records. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>

#include "cluster/migration/rebalance.h"

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
#define ID_C "cccccccccccccccccccccccccccccccccccccccc"
#define ID_D "dddddddddddddddddddddddddddddddddddddddd"

static struct kw_rebalance_shard shard(const char *id, unsigned first, unsigned last) {
    struct kw_rebalance_shard result = {.id = id};
    for (unsigned slot = first; slot < last; slot++) kw_slot_set_add(&result.slots, slot);
    result.count = last - first;
    return result;
}

/* Applies the plan to `shards`. */
static void apply(struct kw_rebalance_shard *shards, unsigned count, const struct kw_migration_op *op) {
    for (unsigned l = 0; l < op->transfer_count; l++) {
        unsigned slots = kw_slot_set_count(&op->transfers[l].slots);
        for (unsigned i = 0; i < count; i++) {
            if (strcmp(shards[i].id, op->transfers[l].from) == 0) {
                kw_slot_set_subtract(&shards[i].slots, &op->transfers[l].slots);
                shards[i].count -= slots;
                assert_int_equal(kw_slot_set_count(&shards[i].slots), shards[i].count); /* the source owned them */
            } else if (strcmp(shards[i].id, op->transfers[l].to) == 0) {
                for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
                    if (kw_slot_set_has(&op->transfers[l].slots, slot)) kw_slot_set_add(&shards[i].slots, slot);
                }
                shards[i].count += slots;
            }
        }
    }
}

static void test_new_shard_gets_its_share(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384),
                                          shard(ID_D, 0, 0)};
    struct kw_migration_op op = {0}, again = {0};
    kw_rebalance(&op, shards, 4);
    kw_rebalance(&again, shards, 4);
    assert_int_equal(op.total, 4096); /* no slot moves unnecessarily */
    assert_int_equal(op.transfer_count, 3);
    assert_int_equal(again.transfer_count, 3);
    assert_memory_equal(op.transfers, again.transfers, 3 * sizeof(*op.transfers));
    kw_migration_op_deinit(&again);
    apply(shards, 4, &op);
    for (int i = 0; i < 4; i++) assert_int_equal(shards[i].count, 4096);
    kw_rebalance(&again, shards, 4);
    assert_int_equal(again.transfer_count, 0);
    kw_migration_op_deinit(&op);
}

static void test_leaving_shard_is_drained(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 5000), shard(ID_B, 5000, 10000), shard(ID_C, 10000, 16384)};
    struct kw_migration_op op = {0};
    shards[1].draining = true;
    kw_rebalance(&op, shards, 3);
    apply(shards, 3, &op);
    assert_int_equal(op.total, 5000);
    assert_int_equal(shards[0].count, 8192);
    assert_int_equal(shards[1].count, 0);
    assert_int_equal(shards[2].count, 8192);
    kw_migration_op_deinit(&op);
}

static void test_shares_follow_weights(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384)};
    struct kw_migration_op op = {0};
    shards[1].weight = 2000;
    shards[2].weight = 500;
    kw_rebalance(&op, shards, 3);
    apply(shards, 3, &op);
    assert_int_equal(shards[0].count, 4681);
    assert_int_equal(shards[1].count, 9362);
    assert_int_equal(shards[2].count, 2341);
    kw_migration_op_deinit(&op);
    kw_rebalance(&op, shards, 3);
    assert_int_equal(op.transfer_count, 0);
}

static void test_parses_weights(void **state) {
    (void)state;
    static const struct {
        const char *text;
        unsigned weight;
    } good[] = {{"2", 2000}, {"0", 0}, {"0.5", 500}, {"1.25", 1250}, {"0.0004", 0}, {"1000", KW_WEIGHT_MAX}};
    static const char *const bad[] = {"", ".5", "-1", "two", "1.x", "1x.5", "1000.5", "99999999999999999999"};
    unsigned weight;
    for (size_t i = 0; i < sizeof(good) / sizeof(*good); i++) {
        assert_true(kw_weight_parse(good[i].text, strlen(good[i].text), &weight));
        assert_int_equal(weight, good[i].weight);
    }
    for (size_t i = 0; i < sizeof(bad) / sizeof(*bad); i++) {
        if (kw_weight_parse(bad[i], strlen(bad[i]), &weight)) fail_msg("taken: %s", bad[i]);
    }
}

static uint64_t cost_of(const struct kw_rebalance_shard *from, const uint64_t *slot_costs) {
    uint64_t cost = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        cost += kw_slot_set_has(&from->slots, slot) ? slot_costs[slot] : 0;
    return cost;
}

static void check_one_way(const struct kw_migration_op *op) {
    for (unsigned i = 0; i < op->transfer_count; i++) {
        for (unsigned j = 0; j < op->transfer_count; j++)
            assert_string_not_equal(op->transfers[i].from, op->transfers[j].to);
    }
}

static void test_balances_by_cost(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384),
                                          shard(ID_D, 0, 0)};
    static uint64_t slot_costs[KW_SLOT_COUNT];
    uint64_t all = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        slot_costs[slot] = slot % 7 == 0 ? 0 : slot < 5461 ? 30 : slot % 11;
        all += slot_costs[slot];
    }
    struct kw_migration_op op = {0}, again = {0};
    kw_rebalance_costs(&op, shards, 4, slot_costs, 2);
    kw_rebalance_costs(&again, shards, 4, slot_costs, 2);
    assert_int_equal(op.transfer_count, again.transfer_count);
    assert_memory_equal(op.transfers, again.transfers, op.transfer_count * sizeof(*op.transfers));
    kw_migration_op_deinit(&again);
    check_one_way(&op);
    apply(shards, 4, &op);
    for (int i = 0; i < 4; i++) assert_in_range(cost_of(&shards[i], slot_costs), all * 99 / 400, all * 101 / 400);
    kw_rebalance_costs(&again, shards, 4, slot_costs, 2);
    assert_int_equal(again.transfer_count, 0);
    kw_migration_op_deinit(&op);

    shards[3].draining = true;
    kw_rebalance_costs(&op, shards, 4, slot_costs, 2);
    check_one_way(&op);
    apply(shards, 4, &op);
    assert_int_equal(shards[3].count, 0);
    kw_migration_op_deinit(&op);
}

/* The oversized slot stays, and the other slots move off its shard. */
static void test_oversized_slot_is_isolated(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 8192), shard(ID_B, 8192, 16384)};
    static uint64_t slot_costs[KW_SLOT_COUNT];
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) slot_costs[slot] = 1;
    slot_costs[77] = 100000;
    struct kw_migration_op op = {0};
    kw_rebalance_costs(&op, shards, 2, slot_costs, 2);
    apply(shards, 2, &op);
    assert_true(kw_slot_set_has(&shards[0].slots, 77));
    assert_in_range(shards[0].count, 1, 300);
    kw_migration_op_deinit(&op);
}

static void test_no_plan_if_all_shards_leave(void **state) {
    (void)state;
    struct kw_rebalance_shard only = shard(ID_A, 0, KW_SLOT_COUNT);
    struct kw_migration_op op = {0};
    only.draining = true;
    kw_rebalance(&op, &only, 1);
    assert_int_equal(op.transfer_count, 0);
}

static void test_record_round_trips(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 300), shard(ID_B, 300, 300)};
    struct kw_migration_op op = {.large = true}, read;
    struct kw_str text = {0};
    kw_reshard(&op, &shards[0], &shards[1], 100);
    op.step = KW_MIGRATION_OPEN;
    op.keys = 77;
    for (unsigned slot = 200; slot < 210; slot += 3) kw_slot_set_add(&op.window, slot);
    kw_migration_op_print(&text, &op);
    assert_string_equal(text.data, "move open total=100 moved=0 left=0 keys=77 large=yes window=200,203,206,209 " ID_A
                                   ">" ID_B ":200-299");
    assert_true(kw_migration_op_parse(&read, text.data, text.len));
    assert_memory_equal(read.transfers, op.transfers, sizeof(*op.transfers));
    assert_memory_equal(&read.window, &op.window, sizeof(op.window));
    assert_true(read.large && !read.cancelled && read.total == 100 && read.keys == 77);

    kw_migration_op_transition(&read, KW_MIGRATION_CLAIM);
    kw_migration_op_finish_window(&read, 3);
    assert_int_equal(read.moved, 4);
    assert_int_equal(kw_slot_set_count(&read.transfers[0].slots), 96);
    kw_migration_op_finish(&read, "a reason\nof two lines");
    kw_str_clear(&text);
    kw_migration_op_print(&text, &read);
    assert_string_equal(text.data, "move ended total=100 moved=4 left=96 keys=80 large=yes why=a reason?of two lines");
    kw_migration_op_deinit(&read);
    assert_true(kw_migration_op_parse(&read, text.data, text.len));
    assert_string_equal(read.why, "a reason?of two lines");
    kw_migration_op_deinit(&read);
    kw_migration_op_deinit(&op);
    kw_str_deinit(&text);
}

static void test_rejects_malformed_records(void **state) {
    (void)state;
    static const char *const texts[] = {
        "",
        "move",
        "move ",
        "move sideways total=1",
        "failover fence reason=dead",
        "move open total=1 window=5",
        "move open total=1 " ID_A ">" ID_B ":5",
        "move ready total=1 " ID_A ">" ID_B ":5-",
        "move ready " ID_A ">b:5",
        "move ready total=1 " ID_A ">" ID_B ":16384",
        "move ready total=1 " ID_A ">" ID_B ":9-8",
    };
    for (size_t i = 0; i < sizeof(texts) / sizeof(*texts); i++) {
        struct kw_migration_op op;
        if (kw_migration_op_parse(&op, texts[i], strlen(texts[i]))) fail_msg("taken: %s", texts[i]);
        assert_null(op.transfers);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_new_shard_gets_its_share),
        cmocka_unit_test(test_leaving_shard_is_drained),
        cmocka_unit_test(test_shares_follow_weights),
        cmocka_unit_test(test_parses_weights),
        cmocka_unit_test(test_balances_by_cost),
        cmocka_unit_test(test_oversized_slot_is_isolated),
        cmocka_unit_test(test_no_plan_if_all_shards_leave),
        cmocka_unit_test(test_record_round_trips),
        cmocka_unit_test(test_rejects_malformed_records),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
