/* SCAN cursors: they round-trip, small ones are exact as JavaScript numbers, and only a finished scan returns 0. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/keyspace/scan_cursor.h"

static const uint32_t run = 0x9e3779b9, sharing = 0x7f4a7c15;

/* Returns true if the scan may finish when no slots are migrating. */
static bool ends(struct kw_scan_cursor cursor, uint32_t name) {
    struct kw_scan_slots slots = {.layout = name};
    return kw_scan_cursor_finish_round(&cursor, &slots);
}

static void check(unsigned shard, uint64_t node, unsigned bits) {
    struct kw_scan_cursor cursor = {.shard = shard, .node = node, .run = run, .layout = sharing};
    uint64_t number = kw_scan_cursor_encode(&cursor);
    struct kw_scan_cursor got = kw_scan_cursor_decode(number);
    assert_int_not_equal(number, 0);
    assert_int_equal(got.shard, shard);
    assert_int_equal(got.node, node);
    assert_int_equal(got.hash_mask, (1U << bits) - 1);
    assert_true(kw_scan_cursor_is_valid(&got, run));
    assert_true(ends(got, sharing));
    for (unsigned bit = 0; bit < bits; bit++) {
        assert_int_equal(kw_scan_cursor_is_valid(&got, run ^ 1U << bit), node == 0);
        assert_false(ends(got, sharing ^ 1U << bit));
    }
}

static void test_cursor_round_trips(void **state KW_UNUSED) {
    static const unsigned shards[] = {0, 1, 15, 16, 1023};
    for (size_t i = 0; i < KW_ARRAY_LEN(shards); i++) {
        bool few = shards[i] < 16;
        check(shards[i], 0, 9);
        check(shards[i], 1, few ? 12 : 9);
        check(shards[i], (1U << 22) - 1, few ? 12 : 9);
        check(shards[i], 1U << 27, few ? 9 : 6);
        check(shards[i], 1ULL << 31, few ? 6 : 4);
        check(shards[i], 1ULL << 37, few ? 2 : 0);
        check(shards[i], (1ULL << KW_SCAN_NODE_BITS) - 1, 0);
    }
}

/* An intermediate cursor with few spare bits must not make the slot map appear changed. */
static void test_restores_dropped_bits(void **state KW_UNUSED) {
    static const uint64_t nodes[] = {0, 1, 1ULL << 37, 1, 1ULL << 27, 5};
    struct kw_scan_cursor cursor = {.shard = 1, .layout = sharing};
    for (size_t i = 0; i < KW_ARRAY_LEN(nodes); i++) {
        cursor.node = nodes[i];
        cursor = kw_scan_cursor_decode(kw_scan_cursor_encode(&cursor));
        assert_true(ends(cursor, sharing));
        kw_scan_cursor_restore_layout(&cursor, &(struct kw_scan_slots){.layout = sharing});
    }
    kw_scan_cursor_restore_layout(&cursor, &(struct kw_scan_slots){.layout = ~sharing});
    assert_false(ends(cursor, ~sharing));
}

/* Round-trips the cursor through a client, as between two SCAN calls. */
static void round_trip(struct kw_scan_cursor *cursor, uint64_t node, const struct kw_scan_slots *slots) {
    cursor->node = node;
    *cursor = kw_scan_cursor_decode(kw_scan_cursor_encode(cursor));
    kw_scan_cursor_restore_layout(cursor, slots);
}

/* A replaced primary can briefly take the place of a new shard, which the scan then skips. */
static void test_round_is_repeated_after_a_temporary_change(void **state KW_UNUSED) {
    const struct kw_scan_slots usual = {.layout = run, .migrating = true}, changed = {7, true};
    struct kw_scan_cursor cursor = {.shard = 3, .layout = ~run, .hash_mask = UINT32_MAX};
    round_trip(&cursor, 1, &changed);
    round_trip(&cursor, 0, &usual);
    assert_false(kw_scan_cursor_finish_round(&cursor, &usual));
}

/* A scan that began before a migration runs two more rounds, rather than until the migration ends. */
static void test_scan_terminates_during_migration(void **state KW_UNUSED) {
    static const uint64_t nodes[] = {0, 1, 1ULL << 27, 1ULL << 31, 1ULL << 37};
    const struct kw_scan_slots migration = {.layout = run, .migrating = true}, later = {.layout = ~run},
                               other = {7, true};
    for (size_t i = 0; i < KW_ARRAY_LEN(nodes); i++) {
        struct kw_scan_cursor cursor = {.shard = 1, .layout = sharing, .hash_mask = UINT32_MAX};
        for (int round = 0; round < 2; round++) {
            assert_false(kw_scan_cursor_finish_round(&cursor, &migration));
            assert_int_equal(cursor.shard, 0);
            round_trip(&cursor, nodes[i], &migration);
        }
        struct kw_scan_cursor second = cursor;
        assert_true(kw_scan_cursor_finish_round(&cursor, &migration));
        assert_false(kw_scan_cursor_finish_round(&second, &other)); /* slots may have migrated back */
        second = (struct kw_scan_cursor){.layout = migration.layout, .hash_mask = UINT32_MAX};
        assert_false(kw_scan_cursor_finish_round(&second, &later)); /* slots moved before the migration ended */
        assert_true(kw_scan_cursor_finish_round(&second, &later));
    }
}

/* No bits are left to distinguish the rounds. */
static void test_huge_scan_terminates_during_migration(void **state KW_UNUSED) {
    const struct kw_scan_slots migration = {.layout = run, .migrating = true};
    struct kw_scan_cursor cursor = {.shard = 1, .layout = run, .hash_mask = UINT32_MAX};
    round_trip(&cursor, 1ULL << 50, &migration);
    assert_true(kw_scan_cursor_finish_round(&cursor, &migration));
}

static void test_numbers_are_exact_in_javascript(void **state KW_UNUSED) {
    for (unsigned bits = 0; bits < 42; bits++) {
        struct kw_scan_cursor cursor = {.shard = 15, .node = 1ULL << bits, .run = UINT32_MAX};
        assert_true(kw_scan_cursor_encode(&cursor) < 1ULL << 53);
        cursor.shard = 1023;
        assert_true(bits >= 40 || kw_scan_cursor_encode(&cursor) < 1ULL << 53);
    }
}

static void test_zero_starts_a_scan(void **state KW_UNUSED) {
    struct kw_scan_cursor first = kw_scan_cursor_decode(0);
    assert_int_equal(first.shard, 0);
    assert_int_equal(first.node, 0);
    assert_true(kw_scan_cursor_is_valid(&first, run));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_cursor_round_trips),
        cmocka_unit_test(test_restores_dropped_bits),
        cmocka_unit_test(test_round_is_repeated_after_a_temporary_change),
        cmocka_unit_test(test_scan_terminates_during_migration),
        cmocka_unit_test(test_huge_scan_terminates_during_migration),
        cmocka_unit_test(test_numbers_are_exact_in_javascript),
        cmocka_unit_test(test_zero_starts_a_scan),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
