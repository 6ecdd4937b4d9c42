/* Per-script statistics, and script titles. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/shebang.h"

enum { MANY = 5000 };

static struct kw_script_stat *stat_of(struct kw_script_stat_table *table, const char *text, char sha1[KW_SHA1_HEX + 1],
                                      uint64_t now_us) {
    kw_sha1_hex(text, strlen(text), sha1);
    return kw_script_stat_of_digest(table, sha1, KW_SHA1_HEX, now_us);
}

static void test_a_script_has_one_row(void **state KW_UNUSED) {
    struct kw_script_stat_table *table = kw_script_stat_table_new();
    static const char upper[] = "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB";
    const struct kw_arg text = {"return 1", 8}, name = {"reserve", 7};
    char sha1[KW_SHA1_HEX + 1];
    assert_null(kw_script_stat_of_text(table, &text, 1));
    struct kw_script_stat *stat = stat_of(table, text.data, sha1, 1);
    assert_ptr_equal(kw_script_stat_of_digest(table, upper, KW_SHA1_HEX, 2), stat);
    assert_string_equal(stat->name, sha1);
    assert_null(kw_script_stat_of_digest(table, upper, KW_SHA1_HEX - 1, 2));
    kw_script_stat_set_text(table, &text, stat);
    assert_ptr_equal(kw_script_stat_of_text(table, &text, 3), stat);
    struct kw_script_stat *function = kw_script_stat_of_function(table, &name, 4);
    assert_true(function->function && function != stat);
    assert_string_equal(function->name, "reserve");
    assert_ptr_equal(kw_script_stat_of_function(table, &name, 5), function);
    kw_script_stat_table_free(table);
}

/* Frequently called scripts keep their rows under churn. References to evicted rows become invalid. */
static void test_evicts_least_recently_used(void **state KW_UNUSED) {
    struct kw_script_stat_table *table = kw_script_stat_table_new();
    char sha1[KW_SHA1_HEX + 1], text[32];
    uint32_t live = kw_script_stat_ref(table, stat_of(table, "live", sha1, 1));
    uint32_t dead = kw_script_stat_ref(table, stat_of(table, "dead", sha1, 1));
    assert_true(live && dead && live != dead);
    for (unsigned n = 0; n < MANY; n++) {
        snprintf(text, sizeof(text), "return %u", n);
        stat_of(table, text, sha1, 2 * n + 2);
        kw_script_stat_record(stat_of(table, "live", sha1, 2 * n + 3), 1, false);
    }
    assert_int_equal(kw_script_stat_deref(table, live)->calls, MANY);
    assert_null(kw_script_stat_deref(table, dead));
    assert_null(kw_script_stat_deref(table, 0));
    kw_script_stat_table_reset(table);
    assert_int_equal(kw_script_stat_deref(table, live)->calls, 0);
    kw_script_stat_table_free(table);
}

static void test_quantiles(void **state KW_UNUSED) {
    struct kw_script_stat stat = {0}, sum = {0};
    assert_int_equal(kw_script_stat_quantile(&stat, 0.5), 0);
    for (uint64_t us = 1; us <= 10000; us++) kw_script_stat_record(&stat, us, us % 100 == 0);
    kw_script_stat_add(&sum, &stat);
    kw_script_stat_add(&sum, &stat);
    assert_int_equal(sum.calls, 20000);
    assert_int_equal(sum.errors, 200);
    for (unsigned percent = 1; percent <= 100; percent++) {
        uint64_t exact = percent * 100, got = kw_script_stat_quantile(&sum, percent / 100.0);
        assert_true(got >= exact && got <= exact + exact / 4);
    }
    assert_int_equal(kw_script_stat_quantile(&sum, 1), 10000);
    kw_script_stat_record(&stat, UINT64_MAX / 2, false); /* a clock jump */
    assert_int_equal(kw_script_stat_quantile(&stat, 1), UINT64_MAX / 2);
}

static void test_titles(void **state KW_UNUSED) {
    static const char *const cases[][2] = {
        {"-- name: reserve\nreturn 1", "reserve"},
        {"#!lua flags=no-writes\n--  Name:  the limiter  \r\nreturn 1", "the limiter"},
        {"--[[\n  Adds a job to the queue\n  Input: ...\n]]", "Adds a job to the queue"},
        {"--[[ short ]] return 1", "short"},
        {"\n\n-- takes one", "takes one"},
        {"return 1 -- not at the beginning", ""},
        {"-", ""},
        {"--", ""},
        {"#!lua", ""},
        {"", ""},
    };
    char title[KW_SCRIPT_TITLE_SIZE], line[200] = "-- name: ";
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        kw_script_title(cases[i][0], strlen(cases[i][0]), title);
        assert_string_equal(title, cases[i][1]);
    }
    memset(line + 9, 'x', 150);
    kw_script_title(line, 159, title);
    assert_int_equal(strlen(title), KW_SCRIPT_TITLE_SIZE - 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_script_has_one_row),
        cmocka_unit_test(test_evicts_least_recently_used),
        cmocka_unit_test(test_quantiles),
        cmocka_unit_test(test_titles),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
