/* The limits of the log in bytes and in replay time. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "raft/log_budget.h"

enum { MB = 1024 * 1024, SNAPSHOT_ENTRIES = 8192 };

static unsigned entries_until_due(struct kw_log_budget *budget, size_t bytes, uint64_t apply_us) {
    unsigned count = 1;
    while (!kw_log_budget_add(budget, bytes, apply_us)) count++;
    return count;
}

static void test_large_entries_cause_a_snapshot(void **state KW_UNUSED) {
    struct kw_log_budget budget = {0};
    assert_int_equal(entries_until_due(&budget, MB, 0), 33);
    assert_true(kw_log_budget_add(&budget, 8, 0)); /* until the snapshot is taken */
    kw_log_budget_reset(&budget, MB);
    assert_int_equal(entries_until_due(&budget, MB, 0), 33);
}

static void test_log_may_grow_as_large_as_the_state(void **state KW_UNUSED) {
    struct kw_log_budget budget = {0};
    kw_log_budget_reset(&budget, (size_t)400 * MB);
    assert_int_equal(entries_until_due(&budget, MB, 0), 401);
    assert_int_equal(kw_log_budget_trailing(&budget, SNAPSHOT_ENTRIES), 100);
}

static void test_slow_entries_cause_a_snapshot(void **state KW_UNUSED) {
    struct kw_log_budget budget = {0};
    assert_int_equal(entries_until_due(&budget, 8, KW_LOG_BUDGET_REPLAY_US / 10), 11);
}

static void test_trailing_entries_follow_their_size(void **state KW_UNUSED) {
    struct kw_log_budget budget = {0};
    assert_int_equal(kw_log_budget_trailing(&budget, SNAPSHOT_ENTRIES), 1);
    for (unsigned i = 0; i < 3 * KW_LOG_BUDGET_TRAILING_MAX; i++) (void)kw_log_budget_add(&budget, 100, 0);
    assert_int_equal(kw_log_budget_trailing(&budget, 10 * SNAPSHOT_ENTRIES), KW_LOG_BUDGET_TRAILING_MAX);
    assert_int_equal(kw_log_budget_trailing(&budget, 16), 4);

    (void)kw_log_budget_add(&budget, (size_t)16 * MB, 0);
    assert_int_equal(kw_log_budget_trailing(&budget, SNAPSHOT_ENTRIES), 1);
    for (unsigned i = 0; i < 5; i++) (void)kw_log_budget_add(&budget, 100, 0);
    assert_int_equal(kw_log_budget_trailing(&budget, SNAPSHOT_ENTRIES), 5);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_large_entries_cause_a_snapshot),
        cmocka_unit_test(test_log_may_grow_as_large_as_the_state),
        cmocka_unit_test(test_slow_entries_cause_a_snapshot),
        cmocka_unit_test(test_trailing_entries_follow_their_size),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
