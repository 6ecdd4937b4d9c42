/* Rebalance planning, and the text format of migration records. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cluster/migration/rebalance.h"
#include "meta/state/record.h"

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

/* Applies the plan to `shards`, and checks that each source owned its slots. */
static void apply(struct kw_rebalance_shard *shards, unsigned count, const struct kw_migration_op *op) {
    unsigned owned = 0;
    kw_rebalance_apply(shards, count, op);
    for (unsigned i = 0; i < count; i++) owned += shards[i].count;
    assert_int_equal(owned, KW_SLOT_COUNT);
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
        assert_true(kw_rebalance_parse_weight(good[i].text, strlen(good[i].text), &weight));
        assert_int_equal(weight, good[i].weight);
    }
    for (size_t i = 0; i < sizeof(bad) / sizeof(*bad); i++) {
        if (kw_rebalance_parse_weight(bad[i], strlen(bad[i]), &weight)) fail_msg("taken: %s", bad[i]);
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
    static struct kw_slot_costs costs;
    uint64_t *slot_costs = costs.slots;
    uint64_t all = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        slot_costs[slot] = slot % 7 == 0 ? 0 : slot < 5461 ? 30 : slot % 11;
        all += slot_costs[slot];
    }
    struct kw_migration_op op = {0}, again = {0};
    kw_rebalance_costs(&op, shards, 4, &costs, 2);
    kw_rebalance_costs(&again, shards, 4, &costs, 2);
    assert_int_equal(op.transfer_count, again.transfer_count);
    assert_memory_equal(op.transfers, again.transfers, op.transfer_count * sizeof(*op.transfers));
    kw_migration_op_deinit(&again);
    check_one_way(&op);
    apply(shards, 4, &op);
    for (int i = 0; i < 4; i++) assert_in_range(cost_of(&shards[i], slot_costs), all * 99 / 400, all * 101 / 400);
    kw_rebalance_costs(&again, shards, 4, &costs, 2);
    assert_int_equal(again.transfer_count, 0);
    kw_migration_op_deinit(&op);

    shards[3].draining = true;
    kw_rebalance_costs(&op, shards, 4, &costs, 2);
    check_one_way(&op);
    apply(shards, 4, &op);
    assert_int_equal(shards[3].count, 0);
    kw_migration_op_deinit(&op);
}

/* The oversized slot stays, and the other slots move off its shard. */
static void test_oversized_slot_is_isolated(void **state) {
    (void)state;
    struct kw_rebalance_shard shards[] = {shard(ID_A, 0, 8192), shard(ID_B, 8192, 16384)};
    static struct kw_slot_costs costs;
    uint64_t *slot_costs = costs.slots;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) slot_costs[slot] = 1;
    slot_costs[77] = 100000;
    struct kw_migration_op op = {0};
    kw_rebalance_costs(&op, shards, 2, &costs, 2);
    apply(shards, 2, &op);
    assert_true(kw_slot_set_has(&shards[0].slots, 77));
    assert_in_range(shards[0].count, 1, 300);
    kw_migration_op_deinit(&op);
}

/* ---- Clusters of any size, and sampled load */

enum { SHARDS_MAX = 1000, SAMPLE = 1000 };

static struct {
    struct kw_rebalance_shard shards[SHARDS_MAX];
    char ids[SHARDS_MAX][KW_TOPO_ID_LEN + 1];
    unsigned count;
    struct kw_slot_costs costs;
} cluster;

/* Creates `full` shards with equal ranges, followed by `empty` ones. */
static void create_cluster(unsigned full, unsigned empty) {
    cluster.count = full + empty;
    memset(&cluster.costs, 0, sizeof(cluster.costs));
    for (unsigned i = 0; i < cluster.count; i++) {
        (void)snprintf(cluster.ids[i], sizeof(cluster.ids[i]), "%040u", i);
        cluster.shards[i] = i < full ? shard(cluster.ids[i], i * KW_SLOT_COUNT / full, (i + 1) * KW_SLOT_COUNT / full)
                                     : shard(cluster.ids[i], 0, 0);
    }
}

static unsigned pick(unsigned below) {
    static uint64_t seed = 1;
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (unsigned)((seed >> 33) % below);
}

/* Replaces the costs with random samples. About `each` of them fall on each of the first `hot` slots. */
static void sample_load(unsigned spread, unsigned hot, unsigned each) {
    cluster.costs = (struct kw_slot_costs){.sample = SAMPLE};
    for (unsigned i = 0; i < spread; i++) cluster.costs.slots[pick(KW_SLOT_COUNT)] += SAMPLE;
    for (unsigned i = 0; i < hot * each; i++) cluster.costs.slots[pick(hot)] += SAMPLE;
}

/* Applies a plan after checking that the metadata service would accept it. Returns the number of slots. */
static unsigned run_plan(struct kw_migration_op *op) {
    struct kw_str text = {0};
    unsigned total = op->total;
    kw_migration_op_print(&text, op);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_OPERATIONS, KW_MIGRATION_KEY, text.data, text.len, KW_EXPECT_ANY);
    assert_int_equal(kw_meta_record_check(&record), 0);
    check_one_way(op);
    apply(cluster.shards, cluster.count, op);
    kw_str_deinit(&text);
    kw_migration_op_deinit(op);
    return total;
}

static unsigned balance_slots(void) {
    struct kw_migration_op op = {0};
    kw_rebalance(&op, cluster.shards, cluster.count);
    return run_plan(&op);
}

/* Plans until nothing is left to do, as keyway-cli does. Returns the number of slots. */
static unsigned balance_costs(unsigned percent) {
    for (unsigned round = 0, total = 0;; round++) {
        struct kw_migration_op op = {0};
        kw_rebalance_costs(&op, cluster.shards, cluster.count, &cluster.costs, percent);
        if (op.total == 0) return total;
        assert_in_range(round, 0, 2);
        total += run_plan(&op);
    }
}

static unsigned hot_slots_of(unsigned index, unsigned hot) {
    unsigned count = 0;
    for (unsigned slot = 0; slot < hot; slot++) count += kw_slot_set_has(&cluster.shards[index].slots, slot);
    return count;
}

static void test_large_cluster_grows_and_shrinks(void **state KW_UNUSED) {
    create_cluster(500, 1);
    assert_int_equal(balance_slots(), 32);
    assert_int_equal(balance_slots(), 0);
    cluster.shards[500].draining = true;
    assert_int_equal(balance_slots(), 32);

    create_cluster(400, 600); /* has more transfers than fit in 64 KB */
    balance_slots();
    for (unsigned i = 0; i < cluster.count; i++) assert_in_range(cluster.shards[i].count, 16, 17);
}

/* Each of the old shards is above its share by much less than one slot. */
static void test_large_cluster_fills_a_new_shard_by_cost(void **state KW_UNUSED) {
    create_cluster(500, 1);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) cluster.costs.slots[slot] = 1000;
    assert_int_equal(balance_costs(2), 32);
    assert_int_equal(cluster.shards[500].count, 32);
}

static void test_hot_slots_are_separated(void **state KW_UNUSED) {
    /* Shards, spread samples, samples per hot slot, and the most slots that may move. */
    static const unsigned cases[][4] = {
        {3, 0, 100, 2}, {3, 470, 200, 2}, {3, 30000, 10000, 2}, {4, 100, 1000, 2}, {500, 200000, 2000, 100},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        create_cluster(cases[i][0], 0);
        sample_load(cases[i][1], 3, cases[i][2]);
        assert_in_range(balance_costs(10), 2, cases[i][3]);
        for (unsigned s = 0; s < cluster.count; s++) assert_in_range(hot_slots_of(s, 3), 0, 1);
        sample_load(cases[i][1], 3, cases[i][2]);
        assert_int_equal(balance_costs(10), 0);
    }
}

/* One shard must keep two of them. */
static void test_surplus_hot_slot_does_not_bounce(void **state KW_UNUSED) {
    create_cluster(3, 0);
    for (int run = 0; run < 10; run++) {
        sample_load(100, 4, 500);
        assert_int_equal(balance_costs(10), run == 0 ? 2 : 0);
    }
}

static void test_sampling_error_moves_nothing(void **state KW_UNUSED) {
    static const unsigned sizes[] = {2, 3, 48, 500};
    for (size_t i = 0; i < KW_ARRAY_LEN(sizes); i++) {
        create_cluster(sizes[i], 0);
        for (unsigned samples = 100; samples < 500000; samples *= 4) {
            sample_load(samples, 0, 0);
            assert_int_equal(balance_costs(10), 0);
        }
    }
}

/* Most slots have no sample, but they carry the load. */
static void test_spread_load_moves_in_ranges(void **state KW_UNUSED) {
    create_cluster(3, 1);
    sample_load(4000, 0, 0);
    assert_in_range(balance_costs(10), 3600, 4600);
    sample_load(4000, 0, 0);
    assert_int_equal(balance_costs(10), 0);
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
    struct kw_migration_op op = {0}, read;
    struct kw_str text = {0};
    kw_rebalance_reshard(&op, &shards[0], &shards[1], 100);
    op.step = KW_MIGRATION_OPEN;
    op.keys = 77;
    for (unsigned slot = 200; slot < 210; slot += 3) kw_slot_set_add(&op.window, slot);
    kw_migration_op_print(&text, &op);
    assert_string_equal(text.data,
                        "move open total=100 moved=0 left=0 keys=77 window=200,203,206,209 " ID_A ">" ID_B ":200-299");
    assert_true(kw_migration_op_parse(&read, text.data, text.len));
    assert_memory_equal(read.transfers, op.transfers, sizeof(*op.transfers));
    assert_memory_equal(&read.window, &op.window, sizeof(op.window));
    assert_true(!read.cancelled && read.total == 100 && read.keys == 77);

    kw_migration_op_transition(&read, KW_MIGRATION_CLAIM);
    kw_migration_op_finish_window(&read);
    assert_int_equal(read.moved, 4);
    assert_int_equal(kw_slot_set_count(&read.transfers[0].slots), 96);
    kw_migration_op_finish(&read, "a reason\nof two lines");
    kw_str_clear(&text);
    kw_migration_op_print(&text, &read);
    assert_string_equal(text.data, "move ended total=100 moved=4 left=96 keys=77 why=a reason\\x0aof two lines");
    kw_migration_op_deinit(&read);
    assert_true(kw_migration_op_parse(&read, text.data, text.len));
    assert_string_equal(read.why, "a reason\\x0aof two lines");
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
        cmocka_unit_test(test_large_cluster_grows_and_shrinks),
        cmocka_unit_test(test_large_cluster_fills_a_new_shard_by_cost),
        cmocka_unit_test(test_hot_slots_are_separated),
        cmocka_unit_test(test_surplus_hot_slot_does_not_bounce),
        cmocka_unit_test(test_sampling_error_moves_nothing),
        cmocka_unit_test(test_spread_load_moves_in_ranges),
        cmocka_unit_test(test_no_plan_if_all_shards_leave),
        cmocka_unit_test(test_record_round_trips),
        cmocka_unit_test(test_rejects_malformed_records),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
