/* Tests the transitions of the primary's lease. The failover simulator tests them together with the leader. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/safety_times.h"
#include "module/lease/rule.h"

enum { START_MS = 10000, END_MS = START_MS + KW_LEASE_MS, OFFSET = 100 };

static const struct kw_node_id ids[] = {{"a"}, {"b"}}, self = {"self"};
static const struct kw_lease_order no_term = {0, {"self"}};

/* Returns a primary that got its members at START_MS. */
static struct kw_lease_rule primary_with(unsigned members) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, NULL, false, 1, START_MS);
    assert_true(kw_lease_rule_grant(&rule, 1, &no_term, ids, members, START_MS));
    kw_lease_rule_sample(&rule, OFFSET, START_MS);
    return rule;
}

static void assert_lease_ends(const struct kw_lease_rule *rule, uint64_t end_ms) {
    assert_int_equal(kw_lease_rule_status_at(rule, end_ms - 1), KW_LEASE_RULE_HELD);
    assert_int_equal(kw_lease_rule_status_at(rule, end_ms), KW_LEASE_RULE_EXPIRED);
}

static void test_only_a_managed_primary_waits_after_a_restart(void **state KW_UNUSED) {
    static const struct {
        bool enabled, replica;
        enum kw_lease_rule_status status;
    } cases[] = {{false, false, KW_LEASE_RULE_OFF},
                 {false, true, KW_LEASE_RULE_OFF},
                 {true, false, KW_LEASE_RULE_WAITING},
                 {true, true, KW_LEASE_RULE_HELD}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_lease_rule rule;
        kw_lease_rule_init(&rule, &self, cases[i].enabled ? &no_term : NULL, cases[i].replica, 1, START_MS);
        assert_int_equal(kw_lease_rule_status_at(&rule, END_MS), cases[i].status);
        assert_int_equal(kw_lease_rule_may_be_copied(&rule, END_MS), cases[i].status != KW_LEASE_RULE_WAITING);
    }
}

static void test_restarted_primary_starts_without_members(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, &no_term, false, 7, START_MS);
    assert_false(kw_lease_rule_grant(&rule, 7, &no_term, ids, 1, START_MS));
    assert_false(kw_lease_rule_grant(&rule, 6, &no_term, ids, 0, START_MS));
    assert_true(kw_lease_rule_grant(&rule, 7, &no_term, ids, 0, START_MS));
    assert_int_equal(kw_lease_rule_status_at(&rule, UINT32_MAX), KW_LEASE_RULE_HELD);
}

/* The primary writes between its samples at 0, 500 and 1000 ms. The report arrives at 1200 ms. */
static void test_lease_runs_from_the_older_of_promise_and_copy(void **state KW_UNUSED) {
    static const struct {
        uint64_t echo;
        long long offset;
        unsigned extension_ms;
        bool confirmed, may_be_copied;
    } cases[] = {
        {START_MS + 1100, OFFSET + 2, 1100, true, true},
        {START_MS + 1100, OFFSET + 1, 1000, true, true},
        {START_MS + 1100, OFFSET, 500, true, true},
        {START_MS + 300, OFFSET + 2, 300, true, true},
        {START_MS + 1100, OFFSET - 1, 0, false, true},  /* behind all samples */
        {START_MS + 1100, -1, 0, false, true},          /* another history */
        {0, OFFSET + 2, 0, false, false},               /* revoked */
        {START_MS - 1, OFFSET + 2, 0, false, false},    /* its promise ends before the first lease */
        {START_MS + 1201, OFFSET + 2, 0, false, false}, /* a stamp from before a reboot */
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_lease_rule rule = primary_with(1);
        kw_lease_rule_sample(&rule, OFFSET + 1, START_MS + 500);
        kw_lease_rule_sample(&rule, OFFSET + 2, START_MS + 1000);
        kw_lease_rule_on_report(&rule, &ids[0], cases[i].echo, cases[i].offset, START_MS + 1200);
        assert_lease_ends(&rule, END_MS + cases[i].extension_ms);
        assert_int_equal(rule.members[0].confirmed, cases[i].confirmed);
        assert_int_equal(kw_lease_rule_may_be_copied(&rule, END_MS), cases[i].may_be_copied);
    }
}

static void test_lease_needs_every_member(void **state KW_UNUSED) {
    struct kw_lease_rule rule = primary_with(2);
    kw_lease_rule_on_report(&rule, &ids[0], START_MS + 500, OFFSET, START_MS + 500);
    assert_lease_ends(&rule, END_MS);
    assert_true(kw_lease_rule_grant(&rule, rule.serial, &no_term, ids, 2, END_MS));
    assert_lease_ends(&rule, END_MS);
    assert_true(kw_lease_rule_grant(&rule, rule.serial, &no_term, ids, 1, END_MS));
    assert_lease_ends(&rule, END_MS + 500);
}

static void test_delayed_grant_has_no_effect(void **state KW_UNUSED) {
    struct kw_lease_rule rule = primary_with(1);
    uint64_t serial = rule.serial;
    assert_true(kw_lease_rule_grant(&rule, serial, &no_term, ids, 1, START_MS));
    assert_false(kw_lease_rule_grant(&rule, serial, &no_term, ids, 0, START_MS));
    serial = rule.serial;
    kw_lease_rule_change_role(&rule, true, START_MS);
    assert_false(kw_lease_rule_grant(&rule, serial, &no_term, ids, 0, START_MS));
}

static void test_stall_of_primary_makes_no_member_overdue(void **state KW_UNUSED) {
    struct kw_lease_rule rule = primary_with(1);
    uint64_t now = START_MS;
    for (; now < START_MS + KW_LEASE_OVERDUE_MS; now += KW_LEASE_TICK_MS) {
        kw_lease_rule_run(&rule, now);
        assert_false(kw_lease_rule_is_overdue(&rule, 0, now));
    }
    assert_true(kw_lease_rule_is_overdue(&rule, 0, now));
    uint64_t woke_ms = now + 5000;
    for (now = woke_ms; now < woke_ms + KW_LEASE_WAKE_MS; now += KW_LEASE_TICK_MS) {
        kw_lease_rule_run(&rule, now);
        assert_false(kw_lease_rule_is_overdue(&rule, 0, now));
    }
    assert_true(kw_lease_rule_is_overdue(&rule, 0, now));
}

static void test_promoted_node_depends_on_prepared_members(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, &no_term, true, 1, 1);
    kw_lease_rule_prepare(&rule, 0, ids, 2);
    assert_int_equal(kw_lease_rule_status_at(&rule, START_MS), KW_LEASE_RULE_HELD);
    kw_lease_rule_change_role(&rule, false, START_MS);
    kw_lease_rule_prepare(&rule, 0, ids, 0);
    assert_lease_ends(&rule, END_MS);
    kw_lease_rule_disable(&rule, END_MS);
    assert_int_equal(kw_lease_rule_status_at(&rule, END_MS), KW_LEASE_RULE_OFF);
}

static void test_promise_outlasts_the_lease(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, &no_term, true, 1, START_MS);
    assert_true(kw_lease_rule_revoke(&rule, END_MS) > 0); /* the previous process may have promised */
    kw_lease_rule_init(&rule, &self, &no_term, false, 1, 1);
    kw_lease_rule_change_role(&rule, true, START_MS);
    assert_true(kw_lease_rule_revoke(&rule, END_MS) > 0); /* its new primary has a first lease */
    kw_lease_rule_init(&rule, &self, &no_term, true, 1, 1);
    kw_lease_rule_on_stamp(&rule, 42, START_MS);
    assert_int_equal(kw_lease_rule_promise(&rule, START_MS), 42);
    assert_true(kw_lease_rule_revoke(&rule, END_MS) > 0);
}

static void test_revoked_replica_makes_no_promise_for_a_second(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    uint64_t now = START_MS;
    kw_lease_rule_init(&rule, &self, &no_term, true, 1, now);
    for (; kw_lease_rule_on_stamp(&rule, 42, now), kw_lease_rule_revoke(&rule, now) > 0; now += KW_LEASE_TICK_MS)
        assert_int_equal(kw_lease_rule_promise(&rule, now), 0);
    assert_in_range(now, END_MS, END_MS + KW_LEASE_TICK_MS);
    assert_int_equal(kw_lease_rule_promise(&rule, now + 999), 0);
    assert_int_equal(kw_lease_rule_promise(&rule, now + 1000), 42);
}

static void test_order_starts_at_the_promotion_and_outlasts_a_demotion(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, &(struct kw_lease_order){5, ids[0]}, true, 1, 1);
    assert_false(kw_lease_rule_order(&rule, &(struct kw_lease_order){6, self}, 1));
    assert_false(kw_lease_rule_prepare(&rule, 5, ids, 1));
    assert_false(kw_lease_rule_may_take_over(&rule));
    assert_true(kw_lease_rule_prepare(&rule, 6, ids, 1));
    assert_false(kw_lease_rule_leads(&rule));
    kw_lease_rule_change_role(&rule, false, START_MS);
    assert_false(kw_lease_rule_order(&rule, &(struct kw_lease_order){5, ids[0]}, START_MS));
    kw_lease_rule_change_role(&rule, true, START_MS + 500);
    assert_true(kw_lease_rule_leads(&rule) && kw_lease_rule_may_take_over(&rule));
    kw_lease_rule_change_role(&rule, false, START_MS + 500);
    assert_lease_ends(&rule, END_MS);
    assert_true(kw_lease_rule_order(&rule, &(struct kw_lease_order){7, ids[0]}, START_MS + 600));
    assert_false(kw_lease_rule_may_be_copied(&rule, START_MS + 600));
    assert_lease_ends(&rule, START_MS + 600 + KW_LEASE_TICK_MS);
}

static void test_stall_defers_the_step_down_once_and_within_the_lease(void **state KW_UNUSED) {
    struct kw_lease_rule rule;
    kw_lease_rule_init(&rule, &self, &(struct kw_lease_order){5, ids[0]}, true, 1, 1);
    assert_true(kw_lease_rule_prepare(&rule, 6, ids, 1));
    kw_lease_rule_change_role(&rule, false, START_MS);
    kw_lease_rule_run(&rule, START_MS);
    assert_true(kw_lease_rule_order(&rule, &(struct kw_lease_order){7, ids[0]}, START_MS));
    struct kw_lease_rule late = rule;
    kw_lease_rule_run(&late, END_MS - 1);
    assert_lease_ends(&late, END_MS);
    kw_lease_rule_run(&rule, START_MS + 500);
    kw_lease_rule_run(&rule, START_MS + 1000);
    assert_lease_ends(&rule, START_MS + 500 + KW_LEASE_TICK_MS);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_a_managed_primary_waits_after_a_restart),
        cmocka_unit_test(test_restarted_primary_starts_without_members),
        cmocka_unit_test(test_lease_runs_from_the_older_of_promise_and_copy),
        cmocka_unit_test(test_lease_needs_every_member),
        cmocka_unit_test(test_delayed_grant_has_no_effect),
        cmocka_unit_test(test_stall_of_primary_makes_no_member_overdue),
        cmocka_unit_test(test_promoted_node_depends_on_prepared_members),
        cmocka_unit_test(test_promise_outlasts_the_lease),
        cmocka_unit_test(test_stall_defers_the_step_down_once_and_within_the_lease),
        cmocka_unit_test(test_revoked_replica_makes_no_promise_for_a_second),
        cmocka_unit_test(test_order_starts_at_the_promotion_and_outlasts_a_demotion),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
