/*
 * What a new topology means for a worker's nodes: who follows a primary that serves nothing any more, and who may be
 * connected to at once. Nodes have single letters, as in test_topology.c.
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
#include "cluster/topology/topology.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/route.h"
#include "proxy/request/slots.h"
#include "proxy/tracking/tracking.h"
#include "proxy/upstream/upstream.h"

static struct kw_worker *worker;
static struct kw_tracking_state tracking;

static int set_up(void **state KW_UNUSED) {
    worker = kw_calloc(1, sizeof(*worker));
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
    kw_free(worker);
    return 0;
}

/*
 * Gives the worker a topology in which each node is a letter of `owners` (the first one for the first third of the
 * slots, and so on), or one of `others`, which have none.
 */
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
    struct kw_topo_view *view;
    assert_int_equal(kw_topo_view_parse(&view, text.data, text.len, "127.0.0.1"), 0);
    struct kw_topology *made = kw_topology_merge((const struct kw_topo_view *const *)&view, 1, NULL);
    kw_slots_topology(worker, made);
    kw_topology_unref(made);
    kw_topo_view_free(view);
    kw_str_deinit(&text);
}

static struct kw_node *node(char letter) {
    return kw_node_get(worker, "127.0.0.1", 7000U + (unsigned)(letter - 'a'));
}

/* Where a part of a broadcast goes that was meant for the shard of this primary. */
static struct kw_node *goes_to(char letter) {
    struct kw_request part = {.target = node(letter), .slot = -1, .flags = KW_REQF_ANY_SLOT | KW_REQF_SHARD};
    return kw_route_node(worker, &part);
}

static void test_a_shard_goes_on_at_its_new_primary(void **state KW_UNUSED) {
    topology("abc", "de", 1);
    assert_ptr_equal(goes_to('a'), node('a'));
    topology("dbc", "ae", 2);
    assert_ptr_equal(goes_to('a'), node('d'));
    assert_ptr_equal(goes_to('b'), node('b'));
    topology("ebc", "ad", 3);
    assert_ptr_equal(goes_to('a'), node('e'));
    topology("abc", "de", 4);
    assert_ptr_equal(goes_to('a'), node('a'));
    assert_ptr_equal(goes_to('d'), node('a'));
    assert_ptr_equal(goes_to('e'), node('a'));
}

/* Its successor would be asked twice: it gets a part of its own. */
static void test_a_shard_that_joined_another_has_no_new_primary(void **state KW_UNUSED) {
    topology("abc", "", 1);
    topology("bbc", "a", 2);
    assert_ptr_equal(goes_to('a'), node('a'));
}

static void test_a_successor_that_left_is_forgotten(void **state KW_UNUSED) {
    topology("abc", "d", 1);
    topology("dbc", "a", 2);
    topology("cbc", "a", 3);
    assert_null(node('a')->successor);
}

static void test_a_new_primary_is_connected_to_at_once(void **state KW_UNUSED) {
    topology("abc", "de", 1);
    node('d')->connect_not_before_us = node('e')->connect_not_before_us = UINT64_MAX;
    topology("dbc", "ae", 2);
    assert_int_equal(node('d')->connect_not_before_us, 0);
    assert_int_equal(node('e')->connect_not_before_us, UINT64_MAX); /* no view came from it */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_a_shard_goes_on_at_its_new_primary, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_a_shard_that_joined_another_has_no_new_primary, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_a_successor_that_left_is_forgotten, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_a_new_primary_is_connected_to_at_once, set_up, tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
