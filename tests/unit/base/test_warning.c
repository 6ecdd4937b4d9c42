/* Trouble in the log: told once, then rarely with counts, and when it is over. The clock is the test's. */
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
static char path[] = "/tmp/keyway-trouble-XXXXXX";

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return now_ms;
}

/* What was logged since the last look: the text behind the mark of each line, in `out`. */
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

static void repeated_ever_more_rarely(void **state) {
    (void)state;
    assert_int_equal(kw_trouble("node a:1", 3, "is full (%s). Make room", "OOM"), 3);
    assert_string_equal(logged(), "# node a:1: is full (OOM). Make room\n");
    for (int i = 0; i < 9; i++) {
        now_ms += 1000;
        kw_trouble("node a:1", 1, "is full (%s). Make room", "OOM");
    }
    assert_string_equal(logged(), "");
    now_ms += 1000;
    assert_int_equal(kw_trouble("node a:1", 1, "is full (%s). Make room", "OOM"), 13);
    assert_string_equal(logged(), "# node a:1: is full (OOM). Make room (13 times in 10s)\n");
    for (int i = 0; i < 59; i++) {
        now_ms += 1000;
        kw_trouble("node a:1", 1, "is full (%s). Make room", "OOM");
        kw_trouble_tick();
    }
    assert_string_equal(logged(), "");
    now_ms += 9000;
    kw_trouble_tick();
    assert_string_equal(logged(), "");
    now_ms += 1000;
    kw_trouble_tick();
    assert_string_equal(logged(), "* node a:1: Resolved: is full (OOM) (72 times in 69s).\n");
    kw_trouble_tick();
    assert_string_equal(logged(), "");
}

static void one_does_not_hide_another(void **state) {
    (void)state;
    kw_trouble("node a:1", 1, "is full");
    kw_trouble("node b:1", 1, "is full");
    kw_trouble("node a:1", 1, "is slow");
    assert_string_equal(logged(), "# node a:1: is full\n# node b:1: is full\n# node a:1: is slow\n");
    now_ms += 2000;
    assert_int_equal(kw_trouble_end("node a:1"), 2000);
    assert_int_equal(kw_trouble_end("node a:1"), 0);
    kw_trouble("node b:1", 1, "is full");
    assert_string_equal(logged(), "");
    kw_trouble("node a:1", 1, "is full");
    assert_string_equal(logged(), "# node a:1: is full\n");
    kw_trouble_end("node a:1");
    kw_trouble_end("node b:1");
}

static void short_ones_are_no_news(void **state) {
    (void)state;
    kw_trouble_lasts("service", 2000, "has no leader. Start one");
    now_ms += 1999;
    kw_trouble_lasts("service", 2000, "has no leader. Start one");
    assert_int_equal(kw_trouble_end("service"), 0);
    assert_string_equal(logged(), "");
    kw_trouble_lasts("service", 2000, "has no leader. Start one");
    now_ms += 2000;
    kw_trouble_lasts("service", 2000, "has no leader. Start one");
    assert_string_equal(logged(), "# service: has no leader. Start one\n");
    now_ms += 10000;
    kw_trouble_lasts("service", 2000, "has no leader. Start one");
    assert_string_equal(logged(), "# service: has no leader. Start one (for 12s)\n");
    assert_int_equal(kw_trouble_end("service"), 12000);
}

static void more_than_there_is_room_for(void **state) {
    (void)state;
    char name[32];
    for (int i = 0; i < 1000; i++) {
        snprintf(name, sizeof(name), "client %d", i);
        now_ms++;
        assert_int_equal(kw_trouble(name, 1, "knocks"), 1);
    }
    assert_int_equal(kw_trouble(name, 1, "knocks"), 2); /* the last is still known, the first made room */
    assert_int_equal(kw_trouble("client 0", 1, "knocks"), 1);
    logged();
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(repeated_ever_more_rarely),
        cmocka_unit_test(one_does_not_hide_another),
        cmocka_unit_test(short_ones_are_no_news),
        cmocka_unit_test(more_than_there_is_room_for),
    };
    close(mkstemp(path));
    if (kw_log_open(path, KW_LOG_NOTICE)) return 1;
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    unlink(path);
    return failed;
}
