/* The errors of the last minute: their window, their limit and the merging of workers. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/resp/json.h"
#include "proxy/core/error_log.h"

static constexpr uint64_t SECOND = 1000000;

static void add(struct kw_error_log *log, const char *reply, uint64_t now_us) {
    kw_error_log_add(log, nullptr, nullptr, kw_arg_of(reply), now_us);
}

static bool shows(const struct kw_error_log *log, size_t limit, uint64_t now_us, const char *text) {
    struct kw_str reply = {}, json = {};
    kw_error_log_print(log, limit, now_us, &reply);
    kw_resp_json_append(&json, reply.data, reply.len);
    bool found = strstr(json.data, text) != nullptr;
    kw_str_deinit(&reply);
    kw_str_deinit(&json);
    return found;
}

static void test_merged_counts_are_those_of_the_last_minute(void **state KW_UNUSED) {
    enum { EVENTS = 400, STEP_S = 5, STEPS = 12 };
    struct kw_error_log workers[2] = {};
    uint64_t times_s[EVENTS], now_s = 0, random = 1;
    for (int i = 0; i < EVENTS; i++) {
        random = (random * 6364136223846793005ULL) + 1442695040888963407ULL;
        times_s[i] = now_s += (random >> 40) % (i % 50 == 0 ? 100 : 7);
        add(&workers[random >> 63], "-OOM full\r\n", now_s * SECOND);
        int expected = 0;
        for (int j = 0; j <= i; j++) expected += (times_s[j] / STEP_S) + STEPS > now_s / STEP_S;
        struct kw_error_log sum = {};
        for (int j = 0; j < 2; j++) kw_error_log_merge(&sum, &workers[j], now_s * SECOND);
        char text[32];
        (void)snprintf(text, sizeof(text), "\"count\":%d,", expected);
        assert_true(shows(&sum, 1, now_s * SECOND, text));
        assert_false(shows(&sum, 1, (now_s + 60) * SECOND, "OOM"));
        kw_error_log_deinit(&sum);
    }
    for (int j = 0; j < 2; j++) kw_error_log_deinit(&workers[j]);
}

static void test_rare_errors_do_not_evict_a_frequent_one(void **state KW_UNUSED) {
    struct kw_error_log log = {};
    add(&log, "-OOM full\r\n", SECOND);
    add(&log, "-OOM full\r\n", SECOND);
    for (int i = 0; i < 10 * KW_ERROR_LOG_ROWS; i++) {
        char reply[96];
        (void)snprintf(reply, sizeof(reply), "-ERR unknown command 'x%d', with args beginning with: 'secret'\r\n", i);
        add(&log, reply, SECOND);
    }
    assert_true(shows(&log, 1, SECOND, "OOM"));
    assert_true(shows(&log, KW_ERROR_LOG_ROWS, SECOND, "\"x639\""));
    assert_false(shows(&log, KW_ERROR_LOG_ROWS, SECOND, "secret"));
    add(&log, "-", SECOND);
    add(&log, "-ERR unknown command '", SECOND);
    kw_error_log_deinit(&log);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_merged_counts_are_those_of_the_last_minute),
        cmocka_unit_test(test_rare_errors_do_not_evict_a_frequent_one),
    };
    return cmocka_run_group_tests(tests, nullptr, nullptr);
}
