/* What is counted of scripts, and what they call themselves. */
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

static struct kw_script_use *use_of(struct kw_script_uses *uses, const char *text, char sha1[KW_SHA1_HEX + 1],
                                    uint64_t now_us) {
    kw_sha1_hex(text, strlen(text), sha1);
    return kw_script_use_of_digest(uses, sha1, KW_SHA1_HEX, now_us);
}

static void test_a_script_has_one_row(void **state KW_UNUSED) {
    struct kw_script_uses *uses = kw_script_uses_new();
    static const char upper[] = "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB";
    const struct kw_arg text = {"return 1", 8}, name = {"reserve", 7};
    char sha1[KW_SHA1_HEX + 1];
    assert_null(kw_script_use_of_text(uses, &text, 1));
    struct kw_script_use *use = use_of(uses, text.data, sha1, 1);
    assert_ptr_equal(kw_script_use_of_digest(uses, upper, KW_SHA1_HEX, 2), use);
    assert_string_equal(use->name, sha1);
    assert_null(kw_script_use_of_digest(uses, upper, KW_SHA1_HEX - 1, 2));
    kw_script_use_set_text(uses, &text, use);
    assert_ptr_equal(kw_script_use_of_text(uses, &text, 3), use);
    struct kw_script_use *function = kw_script_use_of_function(uses, &name, 4);
    assert_true(function->function && function != use);
    assert_string_equal(function->name, "reserve");
    assert_ptr_equal(kw_script_use_of_function(uses, &name, 5), function);
    kw_script_uses_free(uses);
}

/* Those that are called go on being counted, whatever comes beside them; references to the others are void. */
static void test_the_longest_unused_leave(void **state KW_UNUSED) {
    struct kw_script_uses *uses = kw_script_uses_new();
    char sha1[KW_SHA1_HEX + 1], text[32];
    uint32_t live = kw_script_use_ref(uses, use_of(uses, "live", sha1, 1));
    uint32_t dead = kw_script_use_ref(uses, use_of(uses, "dead", sha1, 1));
    assert_true(live && dead && live != dead);
    for (unsigned n = 0; n < MANY; n++) {
        snprintf(text, sizeof(text), "return %u", n);
        use_of(uses, text, sha1, 2 * n + 2);
        kw_script_use_count(use_of(uses, "live", sha1, 2 * n + 3), 1, false);
    }
    assert_int_equal(kw_script_use_at(uses, live)->calls, MANY);
    assert_null(kw_script_use_at(uses, dead));
    assert_null(kw_script_use_at(uses, 0));
    kw_script_uses_reset(uses);
    assert_int_equal(kw_script_use_at(uses, live)->calls, 0);
    kw_script_uses_free(uses);
}

static void test_quantiles(void **state KW_UNUSED) {
    struct kw_script_use use = {0}, sum = {0};
    assert_int_equal(kw_script_use_quantile(&use, 0.5), 0);
    for (uint64_t us = 1; us <= 10000; us++) kw_script_use_count(&use, us, us % 100 == 0);
    kw_script_use_add(&sum, &use);
    kw_script_use_add(&sum, &use);
    assert_int_equal(sum.calls, 20000);
    assert_int_equal(sum.errors, 200);
    for (unsigned percent = 1; percent <= 100; percent++) {
        uint64_t right = percent * 100, got = kw_script_use_quantile(&sum, percent / 100.0);
        assert_true(got >= right && got <= right + right / 4);
    }
    assert_int_equal(kw_script_use_quantile(&sum, 1), 10000);
    kw_script_use_count(&use, UINT64_MAX / 2, false); /* a clock that jumped */
    assert_int_equal(kw_script_use_quantile(&use, 1), UINT64_MAX / 2);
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
    char title[KW_SCRIPT_TITLE], line[200] = "-- name: ";
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        kw_script_title(cases[i][0], strlen(cases[i][0]), title);
        assert_string_equal(title, cases[i][1]);
    }
    memset(line + 9, 'x', 150);
    kw_script_title(line, 159, title);
    assert_int_equal(strlen(title), KW_SCRIPT_TITLE - 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_script_has_one_row),
        cmocka_unit_test(test_the_longest_unused_leave),
        cmocka_unit_test(test_quantiles),
        cmocka_unit_test(test_titles),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
