/* Plans co-location in clusters of any size, under a fake clock. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "meta/migration/affinity.h"

enum { TTL_MS = 600 * 1000 };

struct cluster {
    struct kw_map map;
    struct kw_affinity_table affinity;
    struct kw_slot_set large;
};

static unsigned first_slot(const struct cluster *cluster, unsigned shard) {
    return shard * KW_SLOT_COUNT / cluster->map.node_count;
}

/* Returns a cluster of primaries with equal ranges. */
static struct cluster *cluster_new(unsigned shards) {
    struct cluster *cluster = kw_calloc(1, sizeof(*cluster));
    struct kw_map *map = &cluster->map;
    map->node_count = shards;
    map->nodes = kw_calloc(shards, sizeof(*map->nodes));
    for (unsigned i = 0; i < shards; i++) {
        map->nodes[i] = (struct kw_map_node){.primary = true, .primary_index = (int)i};
        (void)snprintf(map->nodes[i].id, sizeof(map->nodes[i].id), "%040u", i);
        for (unsigned slot = first_slot(cluster, i); slot < first_slot(cluster, i + 1); slot++)
            map->owner[slot] = (int16_t)i;
    }
    return cluster;
}

static void cluster_free(struct cluster *cluster) {
    kw_free(cluster->map.nodes);
    kw_free(cluster);
}

/* Runs all migrations that are due. Returns the number of slots that they move. */
static unsigned migrate_with(struct cluster *cluster, uint64_t ttl_ms, uint64_t now_ms) {
    unsigned moved = 0;
    struct kw_migration_op op = {0};
    while (kw_affinity_plan(&cluster->affinity, &cluster->map, ttl_ms, now_ms, &op)) {
        int target = kw_map_find(&cluster->map, op.transfers[0].to);
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (!kw_slot_set_has(&op.transfers[0].slots, slot)) continue;
            if (kw_slot_set_has(&cluster->large, slot)) {
                kw_affinity_note_large(&cluster->affinity, &cluster->map, slot);
            } else {
                cluster->map.owner[slot] = (int16_t)target;
                moved++;
            }
        }
        kw_migration_op_deinit(&op);
    }
    return moved;
}

static unsigned migrate(struct cluster *cluster, uint64_t now_ms) {
    return migrate_with(cluster, TTL_MS, now_ms);
}

static unsigned turn_off(struct cluster *cluster, uint64_t now_ms) {
    return migrate_with(cluster, 0, now_ms);
}

static const unsigned sizes[] = {3, 164, 500, 1000};

static void test_slot_follows_its_anchor_and_returns(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(sizes); i++) {
        struct cluster *cluster = cluster_new(sizes[i]);
        unsigned slot = first_slot(cluster, 2);
        kw_affinity_record(&cluster->affinity, &cluster->map, slot, 0, 0);
        assert_int_equal(migrate(cluster, 0), 1);
        assert_int_equal(cluster->map.owner[slot], 0);
        assert_int_equal(migrate(cluster, TTL_MS), 0);
        assert_int_equal(turn_off(cluster, TTL_MS), 1);
        assert_int_equal(cluster->map.owner[slot], 2);
        cluster_free(cluster);
    }
}

static void test_shard_takes_the_same_number_of_slots_at_any_size(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(sizes); i++) {
        struct cluster *cluster = cluster_new(sizes[i]);
        for (unsigned slot = KW_SLOT_COUNT / 2; slot < KW_SLOT_COUNT / 2 + 4 * KW_AFFINITY_GUESTS_MAX; slot += 2)
            kw_affinity_record(&cluster->affinity, &cluster->map, slot, 0, 0);
        assert_int_equal(migrate(cluster, 0), 64);
        cluster_free(cluster);
    }
}

/* A shard without slots counts as leaving, so its slots would never return. */
static void test_small_shard_keeps_a_slot(void **state KW_UNUSED) {
    struct cluster *cluster = cluster_new(500);
    unsigned first = first_slot(cluster, 7), count = first_slot(cluster, 8) - first;
    for (unsigned slot = first; slot < first + count; slot++)
        kw_affinity_record(&cluster->affinity, &cluster->map, slot, 0, 0);
    assert_int_equal(migrate(cluster, 0), count - 1);
    assert_int_equal(turn_off(cluster, TTL_MS), count - 1);
    cluster_free(cluster);
}

enum { LOW = 0, MIDDLE = 8000, HIGH = 16000 }; /* one slot on each of three shards */

static void report_three(struct cluster *cluster, uint64_t now_ms) {
    kw_affinity_record(&cluster->affinity, &cluster->map, HIGH, LOW, now_ms);
    kw_affinity_record(&cluster->affinity, &cluster->map, MIDDLE, LOW, now_ms);
}

static void change_leader(struct cluster *cluster, uint64_t now_ms) {
    struct kw_str record = {0};
    kw_affinity_encode(&cluster->affinity, &record);
    kw_affinity_decode(&cluster->affinity, (struct kw_arg){record.data, record.len}, now_ms);
    assert_true(kw_affinity_matches(&cluster->affinity, (struct kw_arg){record.data, record.len}));
    kw_str_deinit(&record);
}

static void test_small_slots_follow_a_large_one_and_a_new_leader_returns_them(void **state KW_UNUSED) {
    static const unsigned slots[] = {LOW, MIDDLE, HIGH};
    for (unsigned large = 0; large < 3; large++) {
        struct cluster *cluster = cluster_new(3);
        kw_slot_set_add(&cluster->large, slots[large]);
        report_three(cluster, 0);
        migrate(cluster, 0);
        for (unsigned i = 0; i < 3; i++) assert_int_equal(cluster->map.owner[slots[i]], large);
        change_leader(cluster, 0);
        report_three(cluster, TTL_MS - 1);
        assert_int_equal(migrate(cluster, TTL_MS), 0);
        assert_int_equal(turn_off(cluster, 2ULL * TTL_MS), 2);
        for (unsigned i = 0; i < 3; i++) assert_int_equal(cluster->map.owner[slots[i]], i);
        assert_int_equal(cluster->affinity.count, 0);
        cluster_free(cluster);
    }
}

static void test_small_slot_does_not_oscillate_between_large_ones(void **state KW_UNUSED) {
    struct cluster *cluster = cluster_new(3);
    kw_slot_set_add(&cluster->large, LOW);
    kw_slot_set_add(&cluster->large, HIGH);
    report_three(cluster, 0);
    migrate(cluster, 0);
    for (uint64_t now_ms = 0; now_ms < 2ULL * TTL_MS; now_ms += 10000) {
        report_three(cluster, now_ms);
        assert_int_equal(migrate(cluster, now_ms), 0);
    }
    cluster_free(cluster);
}

static void test_failed_return_is_repeated_unless_the_slot_has_grown(void **state KW_UNUSED) {
    struct cluster *cluster = cluster_new(3);
    struct kw_migration_op op = {0};
    report_three(cluster, 0);
    assert_int_equal(migrate(cluster, 0), 2);
    while (kw_affinity_plan(&cluster->affinity, &cluster->map, 0, TTL_MS, &op)) kw_migration_op_deinit(&op);
    kw_slot_set_add(&cluster->large, HIGH);
    assert_int_equal(turn_off(cluster, 2ULL * TTL_MS), 1);
    assert_int_equal(cluster->map.owner[MIDDLE], 1);
    assert_int_equal(cluster->affinity.count, 0);
    cluster_free(cluster);
}

static void test_idle_slot_returns_only_to_make_room(void **state KW_UNUSED) {
    struct cluster *cluster = cluster_new(3);
    for (unsigned i = 0; i < KW_AFFINITY_GUESTS_MAX; i++)
        kw_affinity_record(&cluster->affinity, &cluster->map, MIDDLE + i, LOW, 0);
    assert_int_equal(migrate(cluster, 0), KW_AFFINITY_GUESTS_MAX);
    assert_int_equal(migrate(cluster, TTL_MS), 0);
    change_leader(cluster, TTL_MS);
    kw_affinity_record(&cluster->affinity, &cluster->map, HIGH, LOW, TTL_MS);
    assert_int_equal(migrate(cluster, TTL_MS), 2);
    assert_int_equal(cluster->map.owner[HIGH], 0);
    assert_int_equal(cluster->affinity.count, KW_AFFINITY_GUESTS_MAX);
    cluster_free(cluster);
}

static void test_idle_slot_joins_another_group_and_keeps_its_home(void **state KW_UNUSED) {
    static const unsigned reports[][2] = {{MIDDLE, HIGH}, {HIGH, MIDDLE}};
    for (size_t i = 0; i < KW_ARRAY_LEN(reports); i++) {
        struct cluster *cluster = cluster_new(3);
        kw_slot_set_add(&cluster->large, HIGH);
        kw_affinity_record(&cluster->affinity, &cluster->map, MIDDLE, LOW, 0);
        assert_int_equal(migrate(cluster, 0), 1);
        assert_int_equal(migrate(cluster, TTL_MS), 0);
        kw_affinity_record(&cluster->affinity, &cluster->map, reports[i][0], reports[i][1], TTL_MS);
        assert_int_equal(migrate(cluster, TTL_MS), 1);
        assert_int_equal(cluster->map.owner[MIDDLE], 2);
        assert_int_equal(turn_off(cluster, TTL_MS), 1);
        assert_int_equal(cluster->map.owner[MIDDLE], 1);
        cluster_free(cluster);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_slot_follows_its_anchor_and_returns),
        cmocka_unit_test(test_shard_takes_the_same_number_of_slots_at_any_size),
        cmocka_unit_test(test_idle_slot_returns_only_to_make_room),
        cmocka_unit_test(test_idle_slot_joins_another_group_and_keeps_its_home),
        cmocka_unit_test(test_small_shard_keeps_a_slot),
        cmocka_unit_test(test_small_slots_follow_a_large_one_and_a_new_leader_returns_them),
        cmocka_unit_test(test_small_slot_does_not_oscillate_between_large_ones),
        cmocka_unit_test(test_failed_return_is_repeated_unless_the_slot_has_grown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
