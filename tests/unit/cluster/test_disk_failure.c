/* When the planner replaces a primary that cannot write to disk, and with which replica. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "cluster/failover/disk_failure.h"
#include "cluster/failover/in_sync.h"

enum { PRIMARY, REPLICA, SECOND_REPLICA, NODES, NONE = -1, NOW_MS = 1000000, GIB = 1 << 30 };

static const char ids[NODES][KW_TOPO_ID_LEN + 1] = {"0", "1", "2"};
static struct kw_node_info infos[NODES];
static struct kw_failover_node nodes[NODES];
static struct kw_failover_input input;

/* The primary has rejected writes for 8 seconds, and has one healthy member. */
static void reset(void) {
    for (int i = 0; i < NODES; i++) {
        infos[i] = (struct kw_node_info){.role = "slave",
                                         .link = "up",
                                         .replid = "abcdef0123456789",
                                         .priority = 100,
                                         .disk = {.free_bytes = GIB, .total_bytes = GIB}};
        nodes[i] = (struct kw_failover_node){.id = ids[i],
                                             .health = KW_HEALTH_UP,
                                             .info = &infos[i],
                                             .info_ms = NOW_MS,
                                             .sync = KW_SYNC_IN,
                                             .history = kw_in_sync_history(infos[i].replid)};
    }
    infos[PRIMARY] = (struct kw_node_info){.role = "master", .disk.save_failed = true};
    nodes[PRIMARY].slots = 1;
    nodes[PRIMARY].saves = (struct kw_failover_saves){.failing_since_ms = NOW_MS - 8000, .block_writes = true};
    input = (struct kw_failover_input){.now_ms = NOW_MS, .nodes = nodes, .count = 2, .max_loss_s = -1};
}

static int successor(void) {
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    if (next.action == KW_DO_NOTHING) return NONE;

    assert_int_equal(next.action, KW_DO_RECORD);
    assert_int_equal(next.op.reason, KW_FAILOVER_PLANNED);
    assert_true(kw_failover_op_may_follow(NULL, &next.op));
    return next.op.to[0] - '0';
}

#define EXPECT_AFTER(change, expected)                                                                                 \
    do {                                                                                                               \
        reset();                                                                                                       \
        (change);                                                                                                      \
        assert_int_equal(successor(), expected);                                                                       \
    } while (0)

static void test_needs_lasting_rejections(void **state KW_UNUSED) {
    EXPECT_AFTER(nodes[PRIMARY].saves.failing_since_ms = NOW_MS - 7000, REPLICA);
    EXPECT_AFTER(nodes[PRIMARY].saves.failing_since_ms = NOW_MS - 6000, NONE);
    EXPECT_AFTER(nodes[PRIMARY].saves.block_writes = false, NONE);
    EXPECT_AFTER(input.paused = true, NONE);
}

static void test_needs_a_healthy_member(void **state KW_UNUSED) {
    EXPECT_AFTER(infos[REPLICA].disk.free_bytes = GIB / 10, REPLICA);
    EXPECT_AFTER(infos[REPLICA].disk.total_bytes = 1000LL * GIB, REPLICA);
    EXPECT_AFTER(infos[REPLICA].disk.free_bytes = GIB / 100, NONE);
    EXPECT_AFTER(infos[REPLICA].disk.total_bytes = 0, NONE);
    EXPECT_AFTER(infos[REPLICA].disk.save_failed = true, NONE);
    EXPECT_AFTER(infos[REPLICA].priority = 0, NONE);
    EXPECT_AFTER(nodes[REPLICA].sync = KW_SYNC_OUT, NONE);
    EXPECT_AFTER(nodes[REPLICA].info_ms = NOW_MS - 5000, NONE);
    EXPECT_AFTER(nodes[REPLICA].health = KW_HEALTH_UNRESPONSIVE, NONE);
}

static void test_does_not_loop(void **state KW_UNUSED) {
    EXPECT_AFTER(nodes[REPLICA].saves.last_failed_ms = NOW_MS - 20000, NONE);
    EXPECT_AFTER(nodes[REPLICA].saves.last_failed_ms = NOW_MS - 60000, REPLICA);
    EXPECT_AFTER(nodes[PRIMARY].aborted_ms = NOW_MS - 5000, NONE);
    EXPECT_AFTER(nodes[PRIMARY].aborted_ms = NOW_MS - 30000, REPLICA);
}

static void test_skips_a_full_replica_that_is_ahead(void **state KW_UNUSED) {
    reset();
    input.count = NODES;
    infos[REPLICA].offset = 100;
    infos[REPLICA].disk.free_bytes = 4096;
    assert_int_equal(successor(), SECOND_REPLICA);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_needs_lasting_rejections),
        cmocka_unit_test(test_needs_a_healthy_member),
        cmocka_unit_test(test_does_not_loop),
        cmocka_unit_test(test_skips_a_full_replica_that_is_ahead),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
