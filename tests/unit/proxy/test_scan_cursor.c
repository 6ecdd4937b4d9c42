/* Cursors of SCAN: what is written is read again, small numbers stay exact in JavaScript, and 0 is the end alone. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/keyspace/scan_cursor.h"

static const uint32_t run = 0x9e3779b9, sharing = 0x7f4a7c15;

/* While no slots move. */
static bool ends(struct kw_scan_cursor cursor, uint32_t name) {
    struct kw_scan_slots slots = {.name = name};
    return kw_scan_cursor_ends(&cursor, &slots);
}

static void check(unsigned shard, uint64_t node, unsigned bits) {
    struct kw_scan_cursor cursor = {.shard = shard, .node = node, .run = run, .sharing = sharing};
    uint64_t number = kw_scan_cursor_write(&cursor);
    struct kw_scan_cursor got = kw_scan_cursor_read(number);
    assert_int_not_equal(number, 0);
    assert_int_equal(got.shard, shard);
    assert_int_equal(got.node, node);
    assert_int_equal(got.known, (1U << bits) - 1);
    assert_true(kw_scan_cursor_fits(&got, run));
    assert_true(ends(got, sharing));
    for (unsigned bit = 0; bit < bits; bit++) {
        assert_int_equal(kw_scan_cursor_fits(&got, run ^ 1U << bit), node == 0);
        assert_false(ends(got, sharing ^ 1U << bit));
    }
}

static void test_what_is_written_is_read(void **state KW_UNUSED) {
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

/* Slots have not moved, although one of the cursors between had room for few bits only. */
static void test_bits_come_back(void **state KW_UNUSED) {
    static const uint64_t nodes[] = {0, 1, 1ULL << 37, 1, 1ULL << 27, 5};
    struct kw_scan_cursor cursor = {.shard = 1, .sharing = sharing};
    for (size_t i = 0; i < KW_ARRAY_LEN(nodes); i++) {
        cursor.node = nodes[i];
        cursor = kw_scan_cursor_read(kw_scan_cursor_write(&cursor));
        assert_true(ends(cursor, sharing));
        kw_scan_cursor_complete(&cursor, &(struct kw_scan_slots){.name = sharing});
    }
    kw_scan_cursor_complete(&cursor, &(struct kw_scan_slots){.name = ~sharing});
    assert_false(ends(cursor, ~sharing));
}

/* As a client and the next call have it. */
static void pass_on(struct kw_scan_cursor *cursor, uint64_t node, const struct kw_scan_slots *slots) {
    cursor->node = node;
    *cursor = kw_scan_cursor_read(kw_scan_cursor_write(cursor));
    kw_scan_cursor_complete(cursor, slots);
}

/* One that began before a move goes on for two rounds during it, and not for as long as the move lasts. */
static void test_a_scan_ends_during_a_move(void **state KW_UNUSED) {
    static const uint64_t nodes[] = {0, 1, 1ULL << 27, 1ULL << 31, 1ULL << 37};
    const struct kw_scan_slots move = {.name = run, .moving = true}, later = {.name = ~run}, other = {7, true};
    for (size_t i = 0; i < KW_ARRAY_LEN(nodes); i++) {
        struct kw_scan_cursor cursor = {.shard = 1, .sharing = sharing, .known = UINT32_MAX};
        for (int round = 0; round < 2; round++) {
            assert_false(kw_scan_cursor_ends(&cursor, &move));
            assert_int_equal(cursor.shard, 0);
            pass_on(&cursor, nodes[i], &move);
        }
        struct kw_scan_cursor second = cursor;
        assert_true(kw_scan_cursor_ends(&cursor, &move));
        assert_false(kw_scan_cursor_ends(&second, &other)); /* slots may have gone the other way */
        second = (struct kw_scan_cursor){.sharing = move.name, .known = UINT32_MAX};
        assert_false(kw_scan_cursor_ends(&second, &later)); /* the move is over: slots have moved meanwhile */
        assert_true(kw_scan_cursor_ends(&second, &later));
    }
}

/* No bits are left to tell the rounds apart. */
static void test_a_huge_scan_ends_during_a_move(void **state KW_UNUSED) {
    const struct kw_scan_slots move = {.name = run, .moving = true};
    struct kw_scan_cursor cursor = {.shard = 1, .sharing = run, .known = UINT32_MAX};
    pass_on(&cursor, 1ULL << 50, &move);
    assert_true(kw_scan_cursor_ends(&cursor, &move));
}

static void test_numbers_are_exact_in_javascript(void **state KW_UNUSED) {
    for (unsigned bits = 0; bits < 42; bits++) {
        struct kw_scan_cursor cursor = {.shard = 15, .node = 1ULL << bits, .run = UINT32_MAX};
        assert_true(kw_scan_cursor_write(&cursor) < 1ULL << 53);
        cursor.shard = 1023;
        assert_true(bits >= 40 || kw_scan_cursor_write(&cursor) < 1ULL << 53);
    }
}

static void test_a_scan_begins_with_0(void **state KW_UNUSED) {
    struct kw_scan_cursor first = kw_scan_cursor_read(0);
    assert_int_equal(first.shard, 0);
    assert_int_equal(first.node, 0);
    assert_true(kw_scan_cursor_fits(&first, run));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_what_is_written_is_read),         cmocka_unit_test(test_bits_come_back),
        cmocka_unit_test(test_a_scan_ends_during_a_move),       cmocka_unit_test(test_a_huge_scan_ends_during_a_move),
        cmocka_unit_test(test_numbers_are_exact_in_javascript), cmocka_unit_test(test_a_scan_begins_with_0),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
