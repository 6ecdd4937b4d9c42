/* When a worker delays its next batch for the callers that it has just answered. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/batch/hold.h"

enum { PREPARE_US = 2000, NOW_US = 1000000 };

static struct kw_batch_hold with_overlap(void) {
    struct kw_batch_hold hold = {0};
    kw_batch_hold_note_join(&hold, true);
    return hold;
}

static void test_it_ends_when_all_callers_are_back(void **state KW_UNUSED) {
    struct kw_batch_hold hold = with_overlap();
    kw_batch_hold_note_replies(&hold, 2, PREPARE_US, NOW_US);
    kw_batch_hold_note_join(&hold, true);
    assert_int_equal(kw_batch_hold_check(&hold, NOW_US), NOW_US + PREPARE_US / 2);
    kw_batch_hold_note_replies(&hold, 0, PREPARE_US, NOW_US + 300);
    assert_int_equal(kw_batch_hold_check(&hold, NOW_US + 300), NOW_US + 300 + PREPARE_US / 2);
    kw_batch_hold_note_join(&hold, false);
    assert_int_equal(kw_batch_hold_check(&hold, NOW_US + 300), 0);
}

static void test_a_lone_client_and_a_fast_network_get_none(void **state KW_UNUSED) {
    struct kw_batch_hold hold = {0};
    kw_batch_hold_note_join(&hold, false);
    kw_batch_hold_note_replies(&hold, 100, PREPARE_US, NOW_US);
    assert_int_equal(kw_batch_hold_check(&hold, NOW_US), 0);

    hold = with_overlap();
    kw_batch_hold_note_replies(&hold, 100, 300, NOW_US);
    assert_int_equal(kw_batch_hold_check(&hold, NOW_US), 0);
}

/* Each batch has ten members, and only three join before the next one is due. */
static void test_callers_that_do_not_come_back_are_rarely_awaited(void **state KW_UNUSED) {
    enum { BATCHES = 10000 };
    struct kw_batch_hold hold = {0};
    unsigned held = 0;
    for (uint64_t batch = 1, now_us = NOW_US; batch <= BATCHES; batch++, now_us += PREPARE_US) {
        kw_batch_hold_note_replies(&hold, 10, PREPARE_US, now_us);
        for (int i = 0; i < 3; i++) kw_batch_hold_note_join(&hold, true);
        held += kw_batch_hold_check(&hold, now_us) != 0;
        assert_int_equal(kw_batch_hold_check(&hold, now_us + PREPARE_US / 2), 0);
    }
    assert_in_range(held, 1, BATCHES / 100);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_it_ends_when_all_callers_are_back),
        cmocka_unit_test(test_a_lone_client_and_a_fast_network_get_none),
        cmocka_unit_test(test_callers_that_do_not_come_back_are_rarely_awaited),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
