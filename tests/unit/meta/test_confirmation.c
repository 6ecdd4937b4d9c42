/* The rule by which a leader may change the nodes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "meta/leader/confirmation.h"

enum { START_MS = 1000000, ELECTION_MS = 300, WINDOW_MS = 250, EXPIRE_MS = 500 };

static struct kw_confirmation confirmed_at(uint64_t asked_ms, unsigned election_ms) {
    struct kw_confirmation confirmation;
    kw_confirmation_begin(&confirmation, START_MS, election_ms);
    kw_confirmation_record(&confirmation, asked_ms);
    return confirmation;
}

static void assert_unconfirmed(const struct kw_confirmation *confirmation, uint64_t now_ms) {
    assert_false(kw_confirmation_is_recent(confirmation, now_ms));
    assert_true(kw_confirmation_left_ms(confirmation, now_ms, 60000) < 0);
}

static void test_a_follower_and_a_new_leader_have_no_confirmation(void **state KW_UNUSED) {
    struct kw_confirmation confirmation = {0};
    kw_confirmation_record(&confirmation, START_MS);
    assert_unconfirmed(&confirmation, START_MS);
    kw_confirmation_begin(&confirmation, START_MS, ELECTION_MS);
    assert_unconfirmed(&confirmation, START_MS);
}

static void test_the_window_ends_before_a_successor_can_be_elected(void **state KW_UNUSED) {
    static const unsigned windows[][2] = {{100, 50}, {ELECTION_MS, WINDOW_MS}, {1050, 1000}, {60000, 1000}};
    for (size_t i = 0; i < KW_ARRAY_LEN(windows); i++) {
        struct kw_confirmation confirmation = confirmed_at(START_MS, windows[i][0]);
        assert_true(kw_confirmation_is_recent(&confirmation, START_MS + windows[i][1] - 1));
        assert_false(kw_confirmation_is_recent(&confirmation, START_MS + windows[i][1]));
    }
}

/* Otherwise, a healthy leader would be refused for a moment before each renewal. */
static void test_a_renewal_arrives_before_the_window_ends(void **state KW_UNUSED) {
    enum { ELECTION_MIN_MS = 100, REPLY_MS = 25 };
    for (unsigned election_ms = ELECTION_MIN_MS; election_ms <= 2000; election_ms++) {
        struct kw_confirmation confirmation = confirmed_at(START_MS, election_ms);
        unsigned renew_ms = kw_confirmation_renew_ms(&confirmation);
        assert_true(renew_ms > 0);
        assert_true(kw_confirmation_is_recent(&confirmation, START_MS + renew_ms + REPLY_MS));
    }
}

/* The quorum replied before the pause, and the leader reads that afterward. */
static void test_a_reply_that_waited_during_a_pause_is_old(void **state KW_UNUSED) {
    struct kw_confirmation confirmation = confirmed_at(START_MS, ELECTION_MS);
    uint64_t resumed_ms = START_MS + 5000;
    kw_confirmation_record(&confirmation, START_MS + KW_CONFIRMATION_RENEW_MAX_MS);
    assert_false(kw_confirmation_is_recent(&confirmation, resumed_ms));
    kw_confirmation_record(&confirmation, resumed_ms); /* nobody has replaced it */
    assert_true(kw_confirmation_is_recent(&confirmation, resumed_ms + 1));
}

static void test_a_deadline_does_not_depend_on_when_it_is_computed(void **state KW_UNUSED) {
    struct kw_confirmation confirmation = confirmed_at(START_MS, ELECTION_MS);
    for (uint64_t now_ms = START_MS; now_ms < START_MS + 10000; now_ms += 7) {
        long long deadline_ms = (long long)now_ms + kw_confirmation_left_ms(&confirmation, now_ms, EXPIRE_MS);
        assert_int_equal(deadline_ms, START_MS + EXPIRE_MS);
    }
}

static void test_a_late_reply_does_not_replace_a_newer_one(void **state KW_UNUSED) {
    struct kw_confirmation confirmation = confirmed_at(START_MS + WINDOW_MS, ELECTION_MS);
    kw_confirmation_record(&confirmation, START_MS);
    assert_true(kw_confirmation_is_recent(&confirmation, START_MS + WINDOW_MS + 1));
}

/* Another node has led in between. */
static void test_a_confirmation_does_not_outlive_its_leadership(void **state KW_UNUSED) {
    struct kw_confirmation confirmation = confirmed_at(START_MS, ELECTION_MS);
    kw_confirmation_end(&confirmation);
    assert_unconfirmed(&confirmation, START_MS + 1);
    kw_confirmation_begin(&confirmation, START_MS + 20, ELECTION_MS);
    kw_confirmation_record(&confirmation, START_MS + 1);
    assert_unconfirmed(&confirmation, START_MS + 21);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_follower_and_a_new_leader_have_no_confirmation),
        cmocka_unit_test(test_the_window_ends_before_a_successor_can_be_elected),
        cmocka_unit_test(test_a_renewal_arrives_before_the_window_ends),
        cmocka_unit_test(test_a_reply_that_waited_during_a_pause_is_old),
        cmocka_unit_test(test_a_deadline_does_not_depend_on_when_it_is_computed),
        cmocka_unit_test(test_a_late_reply_does_not_replace_a_newer_one),
        cmocka_unit_test(test_a_confirmation_does_not_outlive_its_leadership),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
