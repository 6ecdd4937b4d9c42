/*
 * SCAN cursors round-trip, and small ones are exact as JavaScript numbers. A scan of model shards, through two proxies,
 * misses no key and repeats only the slots that have moved.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/keyspace/scan_cursor.h"

/* ---- The encoding */

static void check(unsigned shard, uint64_t node, unsigned bits) {
    for (enum kw_scan_round round = KW_SCAN_DISTURBED; round <= KW_SCAN_LAST_CATCH_UP; round++) {
        struct kw_scan_cursor cursor = {round, shard, node, .check = 0x9e3779b9, .era = 0x7f4a7c15};
        struct kw_scan_cursor got = kw_scan_cursor_decode(kw_scan_cursor_encode(&cursor));
        uint32_t mask = (1U << bits) - 1;
        assert_int_equal(got.round, round);
        assert_int_equal(got.shard, shard);
        assert_int_equal(got.node, node);
        assert_false(got.awaits_batch);
        assert_int_equal(got.hash_mask, mask);
        assert_int_equal(got.check, cursor.check & mask);
        assert_int_equal(got.era, cursor.era & mask);
    }
}

static void test_cursor_round_trips(void **state KW_UNUSED) {
    static const unsigned shards[] = {0, 1, 15, 16, 1023};
    for (size_t i = 0; i < KW_ARRAY_LEN(shards); i++) {
        bool few = shards[i] < 16;
        check(shards[i], 0, few ? 12 : 9);
        check(shards[i], (1U << 20) - 2, few ? 12 : 9);
        check(shards[i], 1U << 25, few ? 9 : 6);
        check(shards[i], 1ULL << 31, few ? 6 : 3);
        check(shards[i], 1ULL << 37, few ? 2 : 0);
        check(shards[i], KW_SCAN_NODE_MAX, 0);
    }
}

static void test_no_cursor_is_zero(void **state KW_UNUSED) {
    assert_int_not_equal(kw_scan_cursor_encode(&(struct kw_scan_cursor){0}), 0);
}

static void test_numbers_are_exact_in_javascript(void **state KW_UNUSED) {
    for (unsigned bits = 0; bits < 40; bits++) {
        struct kw_scan_cursor cursor = {.shard = 15, .node = 1ULL << bits, .check = UINT32_MAX};
        assert_true(kw_scan_cursor_encode(&cursor) < 1ULL << 53);
        cursor.shard = 1023;
        assert_true(bits >= 38 || kw_scan_cursor_encode(&cursor) < 1ULL << 53);
    }
}

/* ---- A model cluster, in which slot N has the keys N, N + SLOTS, and so on */

enum { SHARDS = 3, SLOTS = 12, KEYS = 120, PAGE = 7, PROXIES = 2, NO_SLOT = -1, IN_BACKUP = -1 };

static struct {
    unsigned seed;
    int owner[SLOTS], shard_of_key[KEYS];
    int moving_slot, target;
    bool needs_repair; /* the target has lost a batch */
    uint32_t migrations;
    bool has_moved[SLOTS];
    unsigned listed[KEYS];
    struct kw_slot_history *proxies[PROXIES];
} world;

static unsigned pick(unsigned below) {
    return (unsigned)rand_r(&world.seed) % below;
}

static void publish_views(const char *const *texts, size_t count) {
    struct kw_topology_view *views[2] = {0};
    for (size_t i = 0; i < count; i++)
        assert_int_equal(kw_topology_view_parse(&views[i], texts[i], strlen(texts[i]), "10.0.0.1"), 0);
    struct kw_topology *topology = kw_topology_merge((const struct kw_topology_view *const *)views, count, NULL);
    for (unsigned i = 0; i < topology->node_count; i++) topology->nodes[i].has_peers = true; /* as a slot map says */
    for (int i = 0; i < PROXIES; i++) kw_slot_history_set_topology(world.proxies[i], topology);
    kw_topology_unref(topology);
    for (size_t i = 0; i < count; i++) kw_topology_view_free(views[i]);
}

/* Each shard also has one slot that never moves, which keeps the shards' order without a registry. */
static void publish_topology(void) {
    struct kw_str text = {0};
    for (int shard = 0; shard < SHARDS; shard++) {
        kw_str_printf(&text, "%040d 10.0.0.%d:6379@16379 %smaster - 0 0 %d connected %d", shard, shard + 1,
                      shard ? "" : "myself,", shard + 1, shard);
        for (int slot = 0; slot < SLOTS; slot++) {
            if (world.owner[slot] == shard) kw_str_printf(&text, " %d", SHARDS + slot);
        }
        kw_str_append_text(&text, "\n");
    }
    publish_views((const char *[]){text.data}, 1);
    kw_str_deinit(&text);
}

static void start_migration(int slot) {
    struct kw_slot_set plan = {0};
    kw_slot_set_add(&plan, (unsigned)(SHARDS + slot));
    world.moving_slot = slot;
    world.target = (world.owner[slot] + 1 + (int)pick(SHARDS - 1)) % SHARDS;
    world.has_moved[slot] = true;
    world.migrations++;
    for (int i = 0; i < PROXIES; i++) kw_slot_history_set_migration(world.proxies[i], world.migrations, &plan);
}

/* Moves some keys, and ends the migration after the last one. A batch that gets lost arrives much later. */
static void continue_migration(void) {
    bool is_done = true, repairs = world.needs_repair;
    if (repairs && pick(30)) return;
    world.needs_repair = !repairs && pick(20) == 0;
    for (int key = world.moving_slot; key < KEYS; key += SLOTS) {
        bool is_sent =
            repairs ? world.shard_of_key[key] == IN_BACKUP : world.shard_of_key[key] != world.target && pick(2);
        if (is_sent) world.shard_of_key[key] = world.needs_repair ? IN_BACKUP : world.target;
        is_done &= world.shard_of_key[key] == world.target;
    }
    if (!is_done || world.needs_repair) return;
    world.owner[world.moving_slot] = world.target;
    world.moving_slot = NO_SLOT;
    publish_topology();
    for (int i = 0; i < PROXIES; i++) kw_slot_history_set_migration(world.proxies[i], 0, NULL);
}

/* Runs one call with one page. Returns the next cursor. */
static uint64_t scan_page(uint64_t cursor) {
    struct kw_scan_position position;
    kw_scan_cursor_open(&position, world.proxies[pick(PROXIES)], cursor);
    bool has_page = position.has_shard, lists_all = !kw_scan_cursor_slots(&position);
    struct kw_slot_set slots = position.moves.slots;
    int shard = (int)position.shard.position, first = (int)position.cursor.node;
    int end = lists_all && first + PAGE < KEYS ? first + PAGE : KEYS; /* a catch-up round has larger pages */
    if (position.cursor.awaits_batch) {
        if (world.needs_repair && world.owner[world.moving_slot] == shard) return cursor;
        first = end = KEYS;
    }

    enum kw_scan_step step = kw_scan_cursor_advance(&position, 100U + (unsigned)shard, end < KEYS ? (uint64_t)end : 0);
    for (int key = first; key < end && has_page && step != KW_SCAN_DISCARD; key++) {
        bool is_wanted = lists_all || kw_slot_set_has(&slots, (unsigned)(SHARDS + key % SLOTS));
        world.listed[key] += world.shard_of_key[key] == shard && is_wanted;
    }
    return step == KW_SCAN_END ? 0 : kw_scan_cursor_encode(&position.cursor);
}

/* A migration starts before one of `rarity` calls, and moves one of the first `movable` slots. */
static void run_scan(unsigned seed, unsigned movable, unsigned rarity) {
    enum { CALLS_MAX = 400 };
    memset(&world, 0, sizeof(world));
    world.seed = seed;
    world.moving_slot = NO_SLOT;
    for (int i = 0; i < PROXIES; i++) world.proxies[i] = kw_slot_history_new();
    for (int key = 0; key < KEYS; key++) world.shard_of_key[key] = world.owner[key % SLOTS] = key % SHARDS;
    publish_topology();

    uint64_t cursor = 0;
    unsigned calls = 0;
    do {
        if (world.moving_slot == NO_SLOT && pick(rarity) == 0) start_migration((int)pick(movable));
        if (world.moving_slot != NO_SLOT) continue_migration();
        cursor = scan_page(cursor);
        if (++calls > CALLS_MAX) fail_msg("seed %u: the scan does not end", seed);
    } while (cursor);

    for (int key = 0; key < KEYS; key++) {
        if (world.listed[key] == 0) fail_msg("seed %u: key %d is missing", seed, key);
        if (world.listed[key] > 1 && !world.has_moved[key % SLOTS]) fail_msg("seed %u: key %d repeats", seed, key);
    }
    for (int i = 0; i < PROXIES; i++) kw_slot_history_free(world.proxies[i]);
}

static void test_a_scan_ends_and_misses_no_key_while_slots_move(void **state KW_UNUSED) {
    for (unsigned seed = 1; seed <= 300; seed++) run_scan(seed, seed % 2 ? SLOTS / 2 : 1, 1 + seed % 20);
}

static void test_a_proxy_without_the_history_starts_over(void **state KW_UNUSED) {
    memset(&world, 0, sizeof(world));
    for (int i = 0; i < PROXIES; i++) world.proxies[i] = kw_slot_history_new();
    publish_topology();
    uint64_t cursor = scan_page(scan_page(0));
    kw_slot_history_free(world.proxies[1]);
    world.proxies[1] = kw_slot_history_new();
    world.owner[0] = 1;
    publish_topology();

    struct kw_scan_position position;
    kw_scan_cursor_open(&position, world.proxies[0], cursor);
    assert_int_equal(position.cursor.node, 2 * PAGE);
    kw_scan_cursor_open(&position, world.proxies[1], cursor);
    assert_int_equal(position.cursor.node, 0);
    for (int i = 0; i < PROXIES; i++) kw_slot_history_free(world.proxies[i]);
}

/* ---- A new shard, which has keys but no slots */

#define NODE(n)        "000000000000000000000000000000000000000" #n
#define SOURCE(flags)  NODE(1) " 10.0.0.1:6379@16379 " flags "master - 0 0 1 connected 0-16383"
#define TARGET(flags)  "\n" NODE(2) " 10.0.0.2:6379@16379 " flags "master - 0 0 2 connected"
#define REPLICA(flags) "\n" NODE(3) " 10.0.0.3:6379@16379 " flags "slave " NODE(2) " 0 0 2 connected\n"
#define MARK           " [5->-" NODE(2) "]"

/* Returns true if a scan during a migration ends although only the source answers. */
static bool ends_without_target(const char *source_view) {
    struct kw_slot_set plan = {0};
    kw_slot_set_add(&plan, 5);
    for (int i = 0; i < PROXIES; i++) {
        world.proxies[i] = kw_slot_history_new();
        kw_slot_history_set_migration(world.proxies[i], 1, &plan);
    }
    publish_views((const char *[]){source_view, SOURCE("") TARGET("") REPLICA("myself,")}, 2);

    struct kw_scan_position position;
    kw_scan_cursor_open(&position, world.proxies[0], 0);
    bool has_ended = false;
    for (int call = 0; call < 20 && !has_ended && strcmp(position.shard.id, NODE(2)) != 0; call++)
        has_ended = kw_scan_cursor_advance(&position, 100, 0) == KW_SCAN_END;
    for (int i = 0; i < PROXIES; i++) kw_slot_history_free(world.proxies[i]);
    return has_ended;
}

static void test_a_scan_waits_for_a_new_shard_that_has_failed(void **state KW_UNUSED) {
    assert_false(ends_without_target(SOURCE("myself,") MARK TARGET("fail,") REPLICA("")));
    assert_true(ends_without_target(SOURCE("myself,") TARGET("fail,") REPLICA(""))); /* it imports nothing */
}

static void test_a_scan_waits_until_the_successor_of_a_new_shard_is_known(void **state KW_UNUSED) {
    assert_false(ends_without_target(SOURCE("myself,") TARGET("replaced,") REPLICA("")));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_cursor_round_trips),
        cmocka_unit_test(test_no_cursor_is_zero),
        cmocka_unit_test(test_numbers_are_exact_in_javascript),
        cmocka_unit_test(test_a_scan_ends_and_misses_no_key_while_slots_move),
        cmocka_unit_test(test_a_proxy_without_the_history_starts_over),
        cmocka_unit_test(test_a_scan_waits_for_a_new_shard_that_has_failed),
        cmocka_unit_test(test_a_scan_waits_until_the_successor_of_a_new_shard_is_known),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
