/* The cache of scripts, their statistics, and script titles. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/registry/script_registry.h"
#include "lua/scripts/embedded.h"

enum { MANY = 5000 };

static int open_cache(void **state) {
    *state = kw_script_cache_new(kw_script_registry_new());
    return 0;
}

static int close_cache(void **state) {
    struct kw_script_registry *registry = ((struct kw_script_cache *)*state)->registry;
    kw_script_cache_free(*state);
    kw_script_registry_free(registry);
    return 0;
}

static void test_finds_a_script_by_text_and_by_digest(void **state) {
    struct kw_script_cache *cache = *state;
    struct kw_script *script = kw_script_of_digest(cache, kw_arg_of("E0E1F9FABFC9D4800C877A703B823AC0578FF8DB"));
    assert_null(kw_script_of_digest(cache, kw_arg_of("e0e1")));
    assert_ptr_equal(kw_script_of_text(cache, kw_arg_of("return 1")), script);
    assert_false(kw_script_is_loaded(cache, script));
    assert_true(kw_script_load(cache, script));
    assert_true(kw_script_is_loaded(cache, script));
    kw_script_registry_clear(cache->registry);
    assert_null(kw_functions_as_script(cache, script));
    assert_ptr_not_equal(kw_script_of_function(cache, kw_arg_of(script->name)), script);
}

static void emit_with_prefix(struct kw_script *origin, const void *prefix, struct kw_str *out) {
    kw_str_printf(out, "%s %s", (const char *)prefix, origin->text.data);
}

static void test_finds_the_origin_of_a_variant(void **state) {
    struct kw_script_cache *cache = *state;
    struct kw_script *script = kw_script_of_text(cache, kw_arg_of("return 1"));
    struct kw_script *inner = kw_script_variant(cache, script, kw_arg_of("a"), emit_with_prefix, "f(_G)");
    struct kw_script *outer = kw_script_variant(cache, inner, kw_arg_of("a"), emit_with_prefix, "g()");
    assert_ptr_equal(kw_script_variant(cache, script, kw_arg_of("a"), NULL, NULL), inner);
    assert_string_equal(kw_script_original(cache, outer->text, false).data, "return 1");
    assert_true(kw_script_get_facts(outer)->flags & KW_SCRIPT_GLOBALS);
    char error[80];
    snprintf(error, sizeof(error), "ERR x script: %s, on", outer->name);
    struct kw_str restored = {0};
    kw_script_restore_error(cache, (struct kw_arg){0}, kw_arg_of(error), &restored);
    assert_non_null(strstr(restored.data, script->name));
    kw_str_deinit(&restored);
}

static void test_drops_the_least_recently_used_scripts(void **state) {
    struct kw_script_cache *cache = *state;
    struct kw_script *held = kw_script_retain(kw_script_of_text(cache, kw_arg_of("held")));
    for (unsigned n = 0; n < MANY; n++) {
        char text[16];
        snprintf(text, sizeof(text), "%u", n);
        (void)kw_script_of_text(cache, kw_arg_of(text));
        kw_script_of_text(cache, kw_arg_of("live"))->stats.calls++;
        kw_script_cache_trim(cache);
    }
    assert_int_equal(kw_script_of_text(cache, kw_arg_of("live"))->stats.calls, MANY);
    assert_ptr_not_equal(kw_script_of_text(cache, held->text), held);
    kw_script_release(held);
}

static void test_quantiles(void **state KW_UNUSED) {
    struct kw_script_stats stat = {0}, sum = {0};
    assert_int_equal(kw_script_stats_quantile(&stat, 0.5), 0);
    for (uint64_t us = 1; us <= 10000; us++) kw_script_stats_record(&stat, us, us % 100 == 0);
    kw_script_stats_add(&sum, &stat);
    kw_script_stats_add(&sum, &stat);
    assert_int_equal(sum.calls, 20000);
    assert_int_equal(sum.errors, 200);
    for (unsigned percent = 1; percent <= 100; percent++) {
        uint64_t exact = percent * 100, got = kw_script_stats_quantile(&sum, percent / 100.0);
        assert_true(got >= exact && got <= exact + exact / 4);
    }
    assert_int_equal(kw_script_stats_quantile(&sum, 1), 10000);
    kw_script_stats_record(&stat, UINT64_MAX / 2, false); /* a clock jump */
    assert_int_equal(kw_script_stats_quantile(&stat, 1), UINT64_MAX / 2);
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
        kw_shebang_title(cases[i][0], strlen(cases[i][0]), title);
        assert_string_equal(title, cases[i][1]);
    }
    memset(line + 9, 'x', 150);
    kw_shebang_title(line, 159, title);
    assert_int_equal(strlen(title), KW_SCRIPT_TITLE_SIZE - 1);
}

static void test_embeds_only_a_script_that_the_parser_accepted(void **state) {
    static const char *const texts[] = {"return 1",           "return 1 end",  "if true then return 1",
                                        "return 1 --[[ open", "return [[open", "return 'open"};
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++) {
        struct kw_script *script = kw_script_of_text(*state, kw_arg_of(texts[i]));
        script->profile.untagged.runs = 2;
        assert_int_equal(kw_script_runtime(*state, script) != NULL, i == 0);
    }
}

static struct kw_script *built_in(struct kw_script_cache *cache, struct kw_arg name) {
    struct kw_str list = {0};
    kw_str_printf(&list, "*1\r\n*4\r\n$12\r\nlibrary_code\r\n");
    kw_str_resp_text(&list, kw_lua_library);
    kw_str_printf(&list, "$9\r\nfunctions\r\n*1\r\n*4\r\n$5\r\nflags\r\n*0\r\n$4\r\nname\r\n");
    kw_str_resp_bulk(&list, name.data, name.len);
    kw_script_cache_set_functions(cache, kw_functions_new("*0\r\n", 4));
    kw_script_cache_set_functions(cache, kw_functions_new(list.data, list.len));
    kw_str_deinit(&list);
    return kw_script_of_function(cache, name);
}

/* A restricted user's call runs without checks if the user may run those commands. */
static void test_the_facts_of_a_built_in_function_have_each_of_its_commands(void **state) {
    static const char start[] = "\ndefine('";
    size_t commands = 0;
    for (const char *at = kw_lua_library; (at = strstr(at, start));) {
        at += strlen(start);
        struct kw_script *function = built_in(*state, (struct kw_arg){at, strcspn(at, "'")});
        assert_true(function->is_built_in);
        const struct kw_script_facts *facts = kw_script_get_facts(function);
        assert_false(facts->flags & KW_SCRIPT_UNPARSED);
        assert_true(facts->literal_count < KW_SCRIPT_LITERALS_MAX);
        for (size_t i = 0; i < facts->literal_count; i++) {
            struct kw_arg text = facts->literals[i].text;
            if (text.data[0] > 'Z') continue; /* the library writes commands in uppercase */
            if (!(facts->called >> i & 1)) fail_msg("%s lacks %.*s", function->name, (int)text.len, text.data);
            commands++;
        }
    }
    assert_true(commands > 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_finds_a_script_by_text_and_by_digest),
        cmocka_unit_test(test_finds_the_origin_of_a_variant),
        cmocka_unit_test(test_embeds_only_a_script_that_the_parser_accepted),
        cmocka_unit_test(test_drops_the_least_recently_used_scripts),
        cmocka_unit_test(test_the_facts_of_a_built_in_function_have_each_of_its_commands),
        cmocka_unit_test(test_quantiles),
        cmocka_unit_test(test_titles),
    };
    return cmocka_run_group_tests(tests, open_cache, close_cache);
}
