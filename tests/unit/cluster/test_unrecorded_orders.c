/* Tests which orders the failover planner copies from the nodes to the slot map. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "cluster/failover/plan.h"
#include "cluster/failover/unrecorded_order.h"

/* The map has "a" as the primary of term 5. The node `reporter` is a replica that obeys "b" in `term`. */
static void test_finds_orders_that_the_map_lacks(void **state) {
    (void)state;
    static const struct kw_failover_op op = {.step = KW_FAILOVER_PROMOTE, .from = "a", .to = "b"};
    static const struct {
        int reporter, term;
        const struct kw_failover_op *op;
        enum kw_health health; /* of "b" */
        int recorded_term;
        bool is_own;
    } cases[] = {
        {2, 4, NULL, KW_HEALTH_UP, 0, false},         /* an abandoned term */
        {2, 6, NULL, KW_HEALTH_UP, 6, false},         /* an offline failover */
        {2, 6, &op, KW_HEALTH_UP, 0, false},          /* the failover finishes by itself */
        {2, 6, &op, KW_HEALTH_UNRESPONSIVE, 6, true}, /* it cannot confirm the promotion */
        {1, 6, &op, KW_HEALTH_UP, 6, true},           /* a stale claim has demoted its candidate */
        {2, 9, &op, KW_HEALTH_UP, 9, false},          /* a later order has overtaken it */
        {0, 4, NULL, KW_HEALTH_UP, 6, false},         /* an abandoned promotion has demoted the primary */
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_node_info info = {.role = "slave", .order.term = cases[i].term, .order.primary = "b"};
        struct kw_failover_node nodes[] = {{.id = "a", .term = 5}, {.id = "b", .health = cases[i].health}, {.id = "c"}};
        struct kw_failover_input input = {.nodes = nodes, .count = 3, .op = cases[i].op};
        struct kw_failover_next next = {0};
        nodes[cases[i].reporter].info = &info;
        nodes[cases[i].reporter].info_ms = 1;
        assert_int_equal(kw_unrecorded_order_find(&next, &input), cases[i].recorded_term != 0);
        assert_int_equal(next.term, cases[i].recorded_term);
        assert_int_equal(next.is_own_order, cases[i].is_own);
        assert_true(!next.term || (next.action == KW_DO_ACCEPT_ORDER && next.node == 1));
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_finds_orders_that_the_map_lacks)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
