/*
 * How a topology change affects a worker's nodes: which node succeeds a former primary, which may be connected to
 * immediately, and what waits for a planned failover. Nodes are named by single letters, as in test_topology.c.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/str.h"
#include "cluster/topology/topology_internal.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/route/route.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/settings/settings.h"
#include "proxy/tracking/internal.h"
#include "proxy/txn/steps/handover.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/link.h"

static struct kw_limits limits;
static struct kw_server server = {.limits = &limits};
static struct kw_worker *worker;
static struct kw_tracking_state tracking;

static int set_up(void **state KW_UNUSED) {
    worker = kw_calloc(1, sizeof(*worker));
    worker->server = &server;
    worker->pubsub = kw_pubsub_new(worker);
    worker->tracking = &tracking;
    worker->routes.node_table_size = 16;
    worker->routes.node_table = kw_calloc(worker->routes.node_table_size, sizeof(struct kw_node *));
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    for (struct kw_node *node = worker->nodes; node; node = node->next) node->in_topology = false;
    kw_node_sweep(worker);
    kw_topology_unref(worker->topology);
    kw_pubsub_free(worker->pubsub);
    kw_free(worker->routes.node_table);
    kw_table_deinit(&worker->routes.nodes_by_addr);
    kw_free(worker);
    return 0;
}

/* Installs the topology in this CLUSTER NODES text, and frees the text. */
static void install(struct kw_str *text) {
    struct kw_topology_view *view;
    assert_int_equal(kw_topology_view_parse(&view, text->data, text->len, "127.0.0.1"), 0);
    struct kw_topology *merged = kw_topology_merge((const struct kw_topology_view *const *)&view, 1, NULL);
    kw_routing_table_set_topology(worker, merged);
    kw_topology_unref(merged);
    kw_topology_view_free(view);
    kw_str_deinit(text);
}

/* Installs a topology. Each letter of `owners` owns a third of the slots, in order. The nodes in `others` own none. */
static void topology(const char *owners, const char *others, unsigned epoch) {
    static const char *const thirds[] = {"0-5460", "5461-10921", "10922-16383"};
    struct kw_str text = {0};
    for (char letter = 'a'; letter <= 'f'; letter++) {
        char id[KW_TOPO_ID_LEN + 1] = "";
        if (!strchr(owners, letter) && !strchr(others, letter)) continue;
        memset(id, letter, KW_TOPO_ID_LEN);
        kw_str_printf(&text, "%s 127.0.0.1:%d@1 %smaster - 0 0 %u connected", id, 7000 + letter - 'a',
                      letter == owners[0] ? "myself," : "", epoch);
        for (int i = 0; i < 3; i++) {
            if (owners[i] == letter) kw_str_printf(&text, " %s", thirds[i]);
        }
        kw_str_append_text(&text, "\n");
    }
    install(&text);
}

static struct kw_node *node(char letter) {
    return kw_node_get(worker, "127.0.0.1", 7000U + (unsigned)(letter - 'a'));
}

/* Returns the node that receives a broadcast part addressed to this primary's shard. */
static struct kw_node *route_of(char letter) {
    struct kw_request part = {
        .attempt.target = node(letter), .plan.slot = -1, .plan.flags = KW_REQF_ANY_SLOT | KW_REQF_SHARD};
    return kw_route_node(worker, &part);
}

static void test_shard_follows_new_primary(void **state KW_UNUSED) {
    topology("abc", "de", 1);
    assert_ptr_equal(route_of('a'), node('a'));
    topology("dbc", "ae", 2);
    assert_ptr_equal(route_of('a'), node('d'));
    assert_ptr_equal(route_of('b'), node('b'));
    topology("ebc", "ad", 3);
    assert_ptr_equal(route_of('a'), node('e'));
    topology("abc", "de", 4);
    assert_ptr_equal(route_of('a'), node('a'));
    assert_ptr_equal(route_of('d'), node('a'));
    assert_ptr_equal(route_of('e'), node('a'));
}

/* The node that took its slots has its own part, and would otherwise be queried twice. */
static void test_merged_shard_has_no_successor(void **state KW_UNUSED) {
    topology("abc", "", 1);
    topology("bbc", "a", 2);
    assert_ptr_equal(route_of('a'), node('a'));
}

static void test_removed_successor_is_cleared(void **state KW_UNUSED) {
    topology("abc", "d", 1);
    topology("dbc", "a", 2);
    topology("cbc", "a", 3);
    assert_null(node('a')->successor);
}

static void test_new_primary_skips_connect_backoff(void **state KW_UNUSED) {
    topology("abc", "de", 1);
    node('d')->connect_not_before_us = node('e')->connect_not_before_us = UINT64_MAX;
    topology("dbc", "ae", 2);
    assert_int_equal(node('d')->connect_not_before_us, 0);
    assert_int_equal(node('e')->connect_not_before_us, UINT64_MAX); /* it sent no view */
}

/* The primary b has returned at the address of the primary a, which is still listed there. */
static void test_primaries_that_share_an_address(void **state KW_UNUSED) {
    static const char *const lines[] = {
        "7000@1 master,fail - 0 0 1 connected 0-8191",
        "7000@1 myself,master - 0 0 2 connected 8192-16383",
        "7002@1 slave aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0 0 1 connected",
        "7003@1 slave bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb 0 0 2 connected",
    };
    struct kw_str text = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) {
        char id[KW_TOPO_ID_LEN + 1] = "";
        memset(id, 'a' + (int)i, KW_TOPO_ID_LEN);
        kw_str_printf(&text, "%s 127.0.0.1:%s\n", id, lines[i]);
    }
    install(&text);
    assert_int_equal(node('a')->replica_count, 1);
    assert_ptr_equal(node('a')->replicas[0], node('d'));
    assert_false(node('a')->failed);

    struct kw_topology *fenced = kw_topology_clone(worker->topology);
    fenced->nodes[0].fenced = true;
    kw_routing_table_set_topology(worker, fenced);
    kw_topology_unref(fenced);
    assert_true(node('a')->failed);
}

static void announce_leaving(char letter) {
    struct kw_topology *next = kw_topology_clone(worker->topology);
    next->nodes[letter - 'a'].leaving = true;
    kw_routing_table_set_topology(worker, next);
    kw_topology_unref(next);
}

/* Promotes d, and ends the failover in the same topology. The old primary b sends no view, so it is unreachable. */
static bool link_survives_failover(void) {
    struct kw_link *link = kw_calloc(1, sizeof(*link));
    *link = (struct kw_link){.worker = worker, .node = node('b'), .kind = KW_LINK_PRIVATE, .state = KW_LINK_READY};
    node('b')->all = link;
    topology("adc", "b", 2);
    bool survives = !kw_link_is_closing(link);
    node('b')->all = worker->links.dirty = NULL;
    kw_free(link);
    return survives;
}

static void test_failed_primary_loses_its_links(void **state KW_UNUSED) {
    topology("abc", "d", 1);
    assert_false(link_survives_failover());
}

static void test_slow_leaving_primary_keeps_its_links(void **state KW_UNUSED) {
    topology("abc", "d", 1);
    announce_leaving('b');
    assert_true(link_survives_failover());
}

static void spend_in_planned_failover(uint64_t elapsed_ms) {
    static struct kw_txn_scheduler scheduler;
    static struct kw_txn_in_flight in_flight;
    in_flight = (struct kw_txn_in_flight){0};
    scheduler = (struct kw_txn_scheduler){.worker = worker, .in_flight = &in_flight};
    topology("abc", "d", 1);
    announce_leaving('b');
    worker->txn = &scheduler;
    kw_txn_handover_update(worker);
    worker->clock.now_us += elapsed_ms * 1000;
    kw_txn_handover_update(worker);
}

/* The proxies take 3 s to confirm, the replica 1.5 s to catch up, and the old primary 4 s to step down. */
static void test_steps_are_held_through_the_slowest_failover(void **state KW_UNUSED) {
    spend_in_planned_failover(3000 + 1500 + 4000);
    assert_true(kw_txn_handover_is_active(worker->txn));
    assert_true(kw_durable_settle(worker));
}

static void test_expired_hold_is_not_confirmed(void **state KW_UNUSED) {
    spend_in_planned_failover(15000);
    assert_false(kw_txn_handover_is_active(worker->txn));
    assert_false(kw_durable_settle(worker));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_shard_follows_new_primary, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_merged_shard_has_no_successor, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_removed_successor_is_cleared, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_new_primary_skips_connect_backoff, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_primaries_that_share_an_address, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_failed_primary_loses_its_links, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_slow_leaving_primary_keeps_its_links, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_steps_are_held_through_the_slowest_failover, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_expired_hold_is_not_confirmed, set_up, tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
