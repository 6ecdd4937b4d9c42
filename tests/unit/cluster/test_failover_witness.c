/* Tests which replicas count toward the failover quorum when durable writes are enabled. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "cluster/failover/in_sync.h"
#include "cluster/failover/witness.h"

/* Returns true if `candidate` may be promoted in a shard with one other replica. Both are members if there is a
 * `history`. */
static bool has_quorum(unsigned durable, const char *history, const struct kw_node_info *candidate,
                       const struct kw_node_info *other) {
    struct kw_failover_node nodes[] = {{.slots = 1}, {.info = candidate, .info_ms = 1}, {.info = other, .info_ms = 1}};
    for (unsigned i = 1; history && i < 3; i++) {
        nodes[i].sync = KW_SYNC_IN;
        nodes[i].history = kw_in_sync_history(history);
    }
    const struct kw_failover_input world = {.nodes = nodes, .count = 3, .durable = durable};
    return kw_witness_has_quorum(&world, 0, 1, 1);
}

#define REPLICA(...) (&(struct kw_node_info){.role = "slave", .link = "down", __VA_ARGS__})

static void test_quorum_depends_on_durability_level(void **state) {
    (void)state;
    const struct kw_node_info *ahead = REPLICA(.replid = "a", .offset = 9);
    const struct kw_node_info *behind = REPLICA(.replid = "a", .offset = 5);
    assert_true(has_quorum(1, NULL, ahead, behind));
    assert_false(has_quorum(1, NULL, behind, ahead));
    assert_false(has_quorum(1, NULL, ahead, NULL));
    assert_true(has_quorum(2, NULL, ahead, NULL));
    assert_false(has_quorum(1, NULL, ahead, REPLICA(.replid = "a", .syncing = 1)));
    assert_false(has_quorum(1, NULL, ahead, REPLICA(.replid = "a", .link_down_s = -1)));
}

static void test_ignores_offsets_of_other_histories(void **state) {
    (void)state;
    const struct kw_node_info *stale = REPLICA(.replid = "a", .offset = 900);
    const struct kw_node_info *continued = REPLICA(.replid = "b", .replid2 = "a", .offset = 5);
    const struct kw_node_info *copied = REPLICA(.replid = "b", .offset = 5);
    assert_true(has_quorum(1, NULL, continued, stale));
    assert_false(has_quorum(1, "a", stale, continued));
    assert_true(has_quorum(1, "b", copied, stale));
    assert_false(has_quorum(1, "b", stale, copied));
    assert_false(has_quorum(1, NULL, stale, copied));
}

static void test_repeated_takeover_continues_the_history(void **state) {
    (void)state;
    const struct kw_node_info *ahead = REPLICA(.replid = "a", .offset = 9, .order.synced_term = 5);
    const struct kw_node_info *once = REPLICA(.replid = "b", .replid2 = "a", .offset = 5, .order.synced_term = 5);
    const struct kw_node_info *twice = REPLICA(.replid = "c", .replid2 = "b", .offset = 5, .order.synced_term = 5);
    assert_true(has_quorum(1, NULL, ahead, once));
    assert_false(has_quorum(1, NULL, once, ahead));
    assert_true(has_quorum(1, "c", ahead, twice));
    assert_false(has_quorum(1, "c", twice, ahead));
    assert_false(has_quorum(1, NULL, ahead, twice)); /* the primary may have restarted in between */
    assert_false(has_quorum(1, "a", ahead, REPLICA(.replid = "b", .replid2 = "a", .order.synced_term = 6)));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_quorum_depends_on_durability_level),
        cmocka_unit_test(test_ignores_offsets_of_other_histories),
        cmocka_unit_test(test_repeated_takeover_continues_the_history),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
