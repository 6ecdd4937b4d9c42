/* Rate-limited warnings under a fake clock: the first report, repeats at growing intervals, and resolution. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/warning.h"

static uint64_t now_ms = 1000;
static char path[] = "/tmp/keyway-warning-XXXXXX";

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return now_ms;
}

/* Returns the lines logged since the last call, each starting at its level marker. */
static const char *logged(void) {
    static char out[16384];
    static long at;
    char line[1024];
    FILE *file = fopen(path, "r");
    assert_non_null(file);
    fseek(file, at, SEEK_SET);
    out[0] = '\0';
    while (fgets(line, sizeof(line), file)) {
        const char *mark = strpbrk(line, "#*");
        assert_non_null(mark);
        strncat(out, mark, sizeof(out) - strlen(out) - 1);
    }
    at = ftell(file);
    fclose(file);
    return out;
}

static void test_repeats_at_growing_intervals(void **state) {
    (void)state;
    assert_int_equal(kw_warning("node a:1", 3, "is full (%s). Make room", "OOM"), 3);
    assert_string_equal(logged(), "# node a:1: is full (OOM). Make room\n");
    for (int i = 0; i < 9; i++) {
        now_ms += 1000;
        kw_warning("node a:1", 1, "is full (%s). Make room", "OOM");
    }
    assert_string_equal(logged(), "");
    now_ms += 1000;
    assert_int_equal(kw_warning("node a:1", 1, "is full (%s). Make room", "OOM"), 13);
    assert_string_equal(logged(), "# node a:1: is full (OOM). Make room (13 times in 10s)\n");
    for (int i = 0; i < 59; i++) {
        now_ms += 1000;
        kw_warning("node a:1", 1, "is full (%s). Make room", "OOM");
        kw_warning_tick();
    }
    assert_string_equal(logged(), "");
    now_ms += 9000;
    kw_warning_tick();
    assert_string_equal(logged(), "");
    now_ms += 1000;
    kw_warning_tick();
    assert_string_equal(logged(), "* node a:1: Resolved: is full (OOM) (72 times in 69s).\n");
    kw_warning_tick();
    assert_string_equal(logged(), "");
}

static void test_tracks_problems_independently(void **state) {
    (void)state;
    kw_warning("node a:1", 1, "is full");
    kw_warning("node b:1", 1, "is full");
    kw_warning("node a:1", 1, "is slow");
    assert_string_equal(logged(), "# node a:1: is full\n# node b:1: is full\n# node a:1: is slow\n");
    now_ms += 2000;
    assert_int_equal(kw_warning_clear("node a:1"), 2000);
    assert_int_equal(kw_warning_clear("node a:1"), 0);
    kw_warning("node b:1", 1, "is full");
    assert_string_equal(logged(), "");
    kw_warning("node a:1", 1, "is full");
    assert_string_equal(logged(), "# node a:1: is full\n");
    kw_warning_clear("node a:1");
    kw_warning_clear("node b:1");
}

static void test_logs_nothing_within_grace_period(void **state) {
    (void)state;
    kw_warning_ongoing("service", 2000, "has no leader. Start one");
    now_ms += 1999;
    kw_warning_ongoing("service", 2000, "has no leader. Start one");
    assert_int_equal(kw_warning_clear("service"), 0);
    assert_string_equal(logged(), "");
    kw_warning_ongoing("service", 2000, "has no leader. Start one");
    now_ms += 2000;
    kw_warning_ongoing("service", 2000, "has no leader. Start one");
    assert_string_equal(logged(), "# service: has no leader. Start one\n");
    now_ms += 10000;
    kw_warning_ongoing("service", 2000, "has no leader. Start one");
    assert_string_equal(logged(), "# service: has no leader. Start one (for 12s)\n");
    assert_int_equal(kw_warning_clear("service"), 12000);
}

static void test_evicts_oldest_when_full(void **state) {
    (void)state;
    char name[32];
    for (int i = 0; i < 1000; i++) {
        snprintf(name, sizeof(name), "client %d", i);
        now_ms++;
        assert_int_equal(kw_warning(name, 1, "knocks"), 1);
    }
    assert_int_equal(kw_warning(name, 1, "knocks"), 2); /* the newest is kept; the oldest was evicted */
    assert_int_equal(kw_warning("client 0", 1, "knocks"), 1);
    logged();
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_repeats_at_growing_intervals),
        cmocka_unit_test(test_tracks_problems_independently),
        cmocka_unit_test(test_logs_nothing_within_grace_period),
        cmocka_unit_test(test_evicts_oldest_when_full),
    };
    close(mkstemp(path));
    if (kw_log_open(path, KW_LOG_NOTICE)) return 1;
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    unlink(path);
    return failed;
}
