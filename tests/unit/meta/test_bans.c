/* The record of the banned nodes, the rule that bans a former primary, and a map without its removed nodes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/failover/ban.h"
#include "meta/state/bans.h"
#include "meta/state/map_internal.h"

static const char *id_of(unsigned number) {
    static char id[KW_TOPO_ID_LEN + 1];
    snprintf(id, sizeof(id), "%040x", number);
    return id;
}

static struct kw_arg arg_of(const struct kw_str *record) {
    return (struct kw_arg){record->data, record->len};
}

static void set(struct kw_str *record, unsigned number, enum kw_ban ban) {
    struct kw_str next = {0};
    kw_bans_set(&next, arg_of(record), id_of(number), ban);
    kw_str_deinit(record);
    *record = next;
}

static void test_random_changes_match_an_array(void **state KW_UNUSED) {
    enum { NODES = 12 };
    enum kw_ban expected[NODES] = {0};
    struct kw_str record = {0};
    unsigned seed = 1;
    for (int step = 0; step < 2000; step++) {
        unsigned number = (unsigned)rand_r(&seed) % NODES;
        expected[number] = (enum kw_ban)(rand_r(&seed) % 3);
        set(&record, number, expected[number]);
        for (unsigned i = 0; i < NODES; i++) assert_int_equal(kw_bans_find(arg_of(&record), id_of(i)), expected[i]);
    }
    kw_str_deinit(&record);
}

static void test_a_full_record_ends_only_the_oldest_removal(void **state KW_UNUSED) {
    struct kw_str record = {0};
    set(&record, 0, KW_BAN_REPLACED);
    for (unsigned i = 1; i <= KW_BANS_MAX; i++) set(&record, i, KW_BAN_REMOVED);
    assert_int_equal(kw_bans_find(arg_of(&record), id_of(0)), KW_BAN_REPLACED);
    assert_int_equal(kw_bans_find(arg_of(&record), id_of(1)), KW_BAN_NONE);
    assert_int_equal(kw_bans_find(arg_of(&record), id_of(2)), KW_BAN_REMOVED);
    assert_int_equal(kw_bans_find(arg_of(&record), id_of(KW_BANS_MAX)), KW_BAN_REMOVED);
    kw_str_deinit(&record);
}

static void test_a_removed_node_does_not_return_to_the_map(void **state KW_UNUSED) {
    enum { REMOVED, FORMER_PRIMARY, PRIMARY, NODES };
    struct kw_map *seen = kw_map_new_try(NODES);
    for (unsigned i = 0; i < NODES; i++) {
        memcpy(seen->nodes[i].id, id_of(i), sizeof(seen->nodes[i].id));
        seen->nodes[i].primary_index = PRIMARY;
    }
    seen->owner[0] = REMOVED;
    seen->owner[1] = PRIMARY;
    struct kw_map *recorded = kw_map_without(seen, REMOVED);
    struct kw_str record = {0};
    set(&record, REMOVED, KW_BAN_REMOVED);
    set(&record, FORMER_PRIMARY, KW_BAN_REPLACED);

    struct kw_map *fresh = kw_bans_drop_removed(arg_of(&record), recorded, seen);
    int primary = kw_map_find(fresh, id_of(PRIMARY));
    assert_int_equal(kw_map_find(fresh, id_of(REMOVED)), -1);
    assert_int_equal(fresh->nodes[kw_map_find(fresh, id_of(FORMER_PRIMARY))].primary_index, primary);
    assert_int_equal(fresh->owner[0], -1);
    assert_int_equal(fresh->owner[1], primary);
    kw_map_unref(fresh);
    kw_map_unref(recorded);
    kw_str_deinit(&record);
}

static void test_only_a_harmless_former_primary_lets_the_window_close(void **state KW_UNUSED) {
    static const struct kw_node_info primary = {.role = "master"}, replica = {.role = "slave"},
                                     restarted = {.role = "master", .lease = KW_LEASE_WAITING};
    static const struct {
        struct kw_ban_input input;
        enum kw_ban_verdict verdict;
    } cases[] = {
        {{.health = KW_HEALTH_UNKNOWN}, KW_BAN_UNDECIDED},
        {{.health = KW_HEALTH_UNRESPONSIVE, .is_gossiped = true}, KW_BAN_DUE},
        {{.health = KW_HEALTH_UNRESPONSIVE, .info = &replica}, KW_BAN_DUE},
        {{.health = KW_HEALTH_GONE}, KW_BAN_DUE},
        {{.health = KW_HEALTH_GONE, .is_gossiped = true}, KW_BAN_NEEDLESS},
        {{.health = KW_HEALTH_UP, .info = &restarted, .is_gossiped = true}, KW_BAN_NEEDLESS},
        {{.health = KW_HEALTH_UP, .info = &replica}, KW_BAN_NEEDLESS},
        {{.health = KW_HEALTH_UP, .info = &primary}, KW_BAN_UNDECIDED},
        {{.health = KW_HEALTH_UP, .info = &primary, .responding_ms = KW_BAN_PATIENCE_MS}, KW_BAN_DUE},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) assert_int_equal(kw_ban_decide(&cases[i].input), cases[i].verdict);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_random_changes_match_an_array),
        cmocka_unit_test(test_a_full_record_ends_only_the_oldest_removal),
        cmocka_unit_test(test_a_removed_node_does_not_return_to_the_map),
        cmocka_unit_test(test_only_a_harmless_former_primary_lets_the_window_close),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
