/* Rebalance plans for clusters in which a few slots have much of the memory or load. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>

#include "cluster/migration/heavy_slots.h"

enum { SHARDS = 4 };

static char ids[SHARDS][KW_TOPO_ID_LEN + 1];
static struct kw_rebalance_shard shards[SHARDS];
static struct kw_slot_costs costs[KW_RESOURCES];
static uint64_t *const memory = costs[KW_RESOURCE_MEMORY].slots;
static uint64_t *const load = costs[KW_RESOURCE_LOAD].slots;

/* The last shard is new. */
static void reset(uint64_t slot_bytes, uint64_t slot_load) {
    for (unsigned i = 0; i < SHARDS; i++) {
        memset(ids[i], 'a' + (int)i, KW_TOPO_ID_LEN);
        shards[i] = (struct kw_rebalance_shard){.id = ids[i]};
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        struct kw_rebalance_shard *shard = &shards[slot * (SHARDS - 1) / KW_SLOT_COUNT];
        kw_slot_set_add(&shard->slots, slot);
        shard->count++;
        memory[slot] = slot_bytes;
        load[slot] = slot_load;
    }
}

/* Carries out a plan as keyway-cli does. Returns the number of slots that have moved. */
static unsigned rebalance(void) {
    struct kw_heavy_slots plan = {0};
    struct kw_migration_op op = {0};
    unsigned moved = 0;
    kw_heavy_slots_plan(&plan, shards, SHARDS, costs, &(struct kw_slot_set){0});
    for (unsigned i = 0; i < SHARDS; i++) shards[i].weight = plan.slot_counts[i];
    for (unsigned i = 0; i < plan.count; i++) kw_slot_set_add(&shards[plan.list[i].from].avoided, plan.list[i].slot);
    kw_rebalance(&op, shards, SHARDS);
    do {
        moved += op.total;
        kw_rebalance_apply(shards, SHARDS, &op);
        kw_migration_op_deinit(&op);
        kw_heavy_slots_next_migration(&op, &plan, shards);
    } while (op.transfer_count > 0);
    for (unsigned i = 0; i < plan.count; i++)
        assert_true(kw_slot_set_has(&shards[plan.list[i].to].slots, plan.list[i].slot));
    kw_heavy_slots_deinit(&plan);
    return moved;
}

static uint64_t peak_percent(const uint64_t *slot_costs) {
    uint64_t peak = 0, total = 1;
    for (unsigned i = 0; i < SHARDS; i++) {
        uint64_t sum = 0;
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (kw_slot_set_has(&shards[i].slots, slot)) sum += slot_costs[slot];
        }
        total += sum;
        if (sum > peak) peak = sum;
    }
    return peak * 100 / total;
}

static void test_a_single_hot_slot_changes_nothing(void **state KW_UNUSED) {
    reset(1000, 1);
    load[5460] = 1000000;
    assert_int_equal(rebalance(), 4096);
    assert_true(kw_slot_set_has(&shards[0].slots, 5460));
    assert_in_range(peak_percent(memory), 24, 25);
}

static void test_memory_and_load_are_both_spread(void **state KW_UNUSED) {
    reset(1, 1);
    for (unsigned slot = 0; slot < 8; slot++) {
        memory[slot] = 1000000;
        load[100 + slot] = 1000000;
    }
    (void)rebalance();
    assert_in_range(peak_percent(memory), 24, 25);
    assert_in_range(peak_percent(load), 24, 25);
}

static void test_ordinary_slots_make_room(void **state KW_UNUSED) {
    reset(1000, 0);
    memory[0] = 3000000;
    (void)rebalance();
    assert_in_range(peak_percent(memory), 24, 25);
}

static void test_a_second_rebalance_moves_nothing(void **state KW_UNUSED) {
    for (unsigned round = 1; round <= 100; round++) {
        unsigned seed = round;
        reset(round % 7 * 100ULL, round % 5 * 100ULL);
        for (unsigned i = 1; i <= round; i++) {
            int slot = rand_r(&seed) % KW_SLOT_COUNT;
            memory[slot] = (unsigned)rand_r(&seed) % 10000000 / i;
            load[slot] = (unsigned)rand_r(&seed) % 10000000 / (round + 1 - i);
        }
        (void)rebalance();
        assert_int_equal(rebalance(), 0);
    }
}

static void test_a_draining_shard_gives_up_even_pinned_slots(void **state KW_UNUSED) {
    struct kw_heavy_slots plan = {0};
    reset(1, 0);
    memory[0] = memory[1] = memory[6000] = 1000000;
    shards[0].draining = true;
    kw_heavy_slots_plan(&plan, shards, SHARDS, costs, &shards[0].slots);
    assert_int_equal(plan.count, 3);
    assert_int_equal(plan.list[0].to, 2);
    assert_int_equal(plan.list[1].to, 3);
    assert_int_equal(plan.list[2].to, 1);
    assert_int_equal(plan.slot_counts[0], 0);
    for (unsigned i = 1; i < SHARDS; i++) assert_int_equal(plan.slot_counts[i], KW_SLOT_COUNT / 3);
    kw_heavy_slots_deinit(&plan);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_single_hot_slot_changes_nothing),
        cmocka_unit_test(test_memory_and_load_are_both_spread),
        cmocka_unit_test(test_ordinary_slots_make_room),
        cmocka_unit_test(test_a_draining_shard_gives_up_even_pinned_slots),
        cmocka_unit_test(test_a_second_rebalance_moves_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
