/* The token buckets that limit password guessing on the metrics port. */
#include <arpa/inet.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/status/login_throttle.h"

enum { START_MS = 5000 };

static struct sockaddr_storage address(const char *text) {
    struct sockaddr_storage peer = {.ss_family = AF_INET};
    if (inet_pton(AF_INET, text, &((struct sockaddr_in *)&peer)->sin_addr) == 1) return peer;
    peer.ss_family = AF_INET6;
    assert_int_equal(inet_pton(AF_INET6, text, &((struct sockaddr_in6 *)&peer)->sin6_addr), 1);
    return peer;
}

/* Fails logins until the peer is throttled. Returns how many it could try. */
static unsigned guess(struct kw_login_throttle *throttle, const char *text, uint64_t now_ms) {
    struct sockaddr_storage peer = address(text);
    unsigned count = 0;
    for (; count < 1000 && kw_login_throttle_allows(throttle, &peer, now_ms); count++) {
        kw_login_throttle_record(throttle, &peer, now_ms);
    }
    return count;
}

static void test_allows_burst_then_one_per_interval(void **state KW_UNUSED) {
    struct kw_login_throttle throttle = {0};
    assert_int_equal(guess(&throttle, "192.0.2.1", START_MS), KW_LOGIN_THROTTLE_BURST);
    assert_int_equal(guess(&throttle, "192.0.2.1", START_MS + KW_LOGIN_THROTTLE_INTERVAL_MS - 1), 0);
    assert_int_equal(guess(&throttle, "192.0.2.1", START_MS + KW_LOGIN_THROTTLE_INTERVAL_MS), 1);
    assert_int_equal(guess(&throttle, "192.0.2.1", START_MS + 3600 * KW_LOGIN_THROTTLE_INTERVAL_MS),
                     KW_LOGIN_THROTTLE_BURST);
}

static void test_counts_each_source_separately(void **state KW_UNUSED) {
    static const char *const sources[] = {"192.0.2.1",        "192.0.2.2",       "::ffff:192.0.2.3",
                                          "::ffff:192.0.2.4", "2001:db8:0:1::1", "2001:db8:0:2::1"};
    struct kw_login_throttle throttle = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(sources); i++) {
        assert_int_equal(guess(&throttle, sources[i], START_MS), KW_LOGIN_THROTTLE_BURST);
    }
    assert_int_equal(guess(&throttle, "2001:db8:0:1::2", START_MS), 0);
}

static void test_throttled_source_survives_eviction(void **state KW_UNUSED) {
    struct kw_login_throttle throttle = {0};
    guess(&throttle, "192.0.2.1", START_MS);
    for (unsigned i = 0; i < 4 * KW_LOGIN_THROTTLE_SOURCES; i++) {
        char text[32];
        snprintf(text, sizeof(text), "2001:db8:%x::1", i);
        struct sockaddr_storage peer = address(text);
        kw_login_throttle_record(&throttle, &peer, START_MS);
    }
    assert_int_equal(guess(&throttle, "192.0.2.1", START_MS), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_allows_burst_then_one_per_interval),
        cmocka_unit_test(test_counts_each_source_separately),
        cmocka_unit_test(test_throttled_source_survives_eviction),
    };
    return cmocka_run_group_tests(tests, NULL, NULL) != 0;
}
