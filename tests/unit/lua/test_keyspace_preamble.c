/* The keyspace preamble: which scripts need it, their direct calls, and undoing both. Also the Lua tokenizer. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/rewrite/tokens.h"
#include "tests/fuzz/lua_oracle.h"

static const struct {
    enum kw_script_mapping mapping;
    const char *text;
} scripts[] = {
    {KW_SCRIPT_PLAIN, ""},
    {KW_SCRIPT_PLAIN, "return 1"},
    {KW_SCRIPT_PLAIN, "return redis.call('get', KEYS[1])"},
    {KW_SCRIPT_PLAIN, "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"expire\",KEYS[1], 9) end"},
    {KW_SCRIPT_PLAIN, "-- KEYS[2] and redis\nredis.call( 'SET' , KEYS [ 2 ] .. ':x', 1) return redis.call('TIME')"},
    {KW_SCRIPT_PLAIN, "return redis.status_reply('KEYS')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('get', KEYS[i])"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('mget', KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "return redis.call(ARGV[1], KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "return KEYS[1]"},
    {KW_SCRIPT_PREAMBLE, "local r = redis return r.call('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return redis['call']('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('dbsize')"},
    {KW_SCRIPT_PREAMBLE, "local f = redis.call return f('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "#!lua flags=no-writes\nreturn redis.call('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return loadstring('return 1')()"},
    {KW_SCRIPT_PREAMBLE, "return _G['redis'].call('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "local t = {load} return t[1]('return 1')"},
    {KW_SCRIPT_PREAMBLE, "return getfenv(0)"},
    {KW_SCRIPT_PREAMBLE, "do local load end return load"},
    {KW_SCRIPT_PREAMBLE, "local load = load return load"},
    {KW_SCRIPT_PREAMBLE, "return 'a'.._G.KEYS[1]"},
    {KW_SCRIPT_PLAIN, "local load local t = {} return load, t.loadstring"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('set', KEYS[1]:gsub('a', 'b') .. '', 1)"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('get', KEYS[1] and 'a')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('get', KEYS[1] .. 'a' and 'b')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('get', KEYS[1] .. x)"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('echo' and 'get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return redis.call('g\\101t', KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "return 'a'..redis.call('get', 'a')"},
    {KW_SCRIPT_PREAMBLE, "return 'a'..KEYS[1]"},
    {KW_SCRIPT_PREAMBLE, "local x = 1. redis.call('get', 'a')"},
    {KW_SCRIPT_PLAIN, "local t1 = {} return t1.load"},
    {KW_SCRIPT_PREAMBLE, "-- a\rreturn KEYS[1]"},
    {KW_SCRIPT_PREAMBLE, "local KEYS = {'a'} return redis.call('get', KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "local redis = t return redis.call('get', KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "return t.redis.call('get', KEYS[1])"},
    {KW_SCRIPT_PREAMBLE, "return redis.pcall('xpending', KEYS[1], 'g').err"},
    {KW_SCRIPT_PREAMBLE, "return pcall(function() redis.call('xpending', KEYS[1], 'g') end)"},
    {KW_SCRIPT_PLAIN, "return 'a'..redis.call('get', KEYS[1])"},
    {KW_SCRIPT_PLAIN, "return 'loadstring' --[[ loadstring ]]"},
};

static void test_adds_preamble_only_when_needed(void **state) {
    (void)state;
    for (size_t i = 0; i < sizeof(scripts) / sizeof(scripts[0]); i++) {
        const char *text = scripts[i].text;
        struct kw_str out = {0}, restored = {0};
        size_t len = strlen(text);
        enum kw_script_mapping mapping = kw_keyspace_preamble_add(text, len, kw_namespace_get(3), &out);
        if ((mapping == KW_SCRIPT_PLAIN) != (scripts[i].mapping == KW_SCRIPT_PLAIN))
            fail_msg("%s: %d", text, (int)mapping);
        assert_false(kw_keyspace_preamble_remove(text, len, &restored));
        if (out.len) {
            assert_true(kw_keyspace_preamble_remove(out.data, out.len, &restored));
            assert_string_equal(restored.data, text);
            assert_int_equal(count_line_breaks(out.data, out.len), count_line_breaks(text, len));
        }
        kw_str_deinit(&out);
        kw_str_deinit(&restored);
    }
}

/* In these scripts, "@" marks a direct call, and "<" and ">" enclose its keys. */
static const char *const direct_calls[] = {
    "return @redis.call('hget',< id .. ':x'>, f(x))",
    "local r = redis.call @r('DEL',<a>,<t[1]>,<'k'>) r(name, a) @r('time') t.r('get', a)",
    "@redis.call('mset',<a>,b,<f(c, d)>,e) @redis.call('lmove',<a>,<b>,...)",
    "@redis.call('get',< --,\n t[{1, ')'}]> --)\n)",
    "redis.call('set', @redis.call('get',<a>), 1)",
    "redis.pcall('get', a) server.call('get', a) @redis.call('get',<a>)",
    /* The number of arguments is unknown. */
    "redis.call('get', f(a)) redis.call('get', f'a') redis.call('get', f{a}) redis.call('get', ...)",
    "redis.call('del', a, unpack(t)) redis.call('mset', a, unpack(t)) redis.call('rename', a, f())",
    "redis.call('set', function() return a, b end, 1)",
    /* Key positions do not describe these commands. */
    "redis.call('sort', a) redis.call('lmpop', 1, a) redis.call('keys', a) redis.call('object', 'freq', a)",
    /* The name may mean something else. */
    "local r = redis.call r = f r('get', a)",
    "local r = redis.call local function r(a) end r('get', a)",
    "local r = redis.call local function f(r) r('get', a) end",
    "do local r = redis.call end r('get', a)",
    "r('get', a) local r = redis.call",
    "redis.call('get', a) local redis = t",
    "local redis = redis.call redis.call('get', a)",
    /* The script could see a stored name, or use the server's function. */
    "pcall(function() redis.call('get', a) end)",
    "coroutine.wrap(f)() redis.call('get', a)",
    "redis.call('get', a) return _G",
    "redis.call('get', a) __kw_redis.call('get', a)",
};

static void test_rewrites_only_evident_calls(void **state) {
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(direct_calls); i++) {
        struct kw_str text = {0}, want = {0}, out = {0}, restored = {0};
        kw_str_append_text(&want, "--[[/keyway]]");
        for (const char *at = direct_calls[i]; *at; at++) {
            const char *inserted = *at == '@' ? "__kw_" : *at == '<' ? "__kw_[(" : *at == '>' ? ")]--[[__kw_]]" : NULL;
            kw_str_append(&want, inserted ? inserted : at, inserted ? strlen(inserted) : 1);
            if (!inserted) kw_str_append(&text, at, 1);
        }
        assert_int_not_equal(kw_keyspace_preamble_add(text.data, text.len, kw_namespace_get(3), &out), KW_SCRIPT_PLAIN);
        assert_string_equal(strstr(out.data, "--[[/keyway]]"), want.data);
        assert_true(kw_keyspace_preamble_remove(out.data, out.len, &restored));
        assert_string_equal(restored.data, text.data);
        assert_true(check_lua_text(text.data, text.len));
        kw_str_deinit(&text);
        kw_str_deinit(&want);
        kw_str_deinit(&out);
        kw_str_deinit(&restored);
    }
}

static void test_tokenizes_comments_and_strings(void **state) {
    (void)state;
    static const char text[] = "a.b1 --[==[ x ]] ]==] 'q\\'s' [[l]=]ong]] 12 -- end\n~=[x";
    static const char *const want[] = {"a", ".", "b1", "q\\'s", "l]=]ong", "12", "~", "=", "[", "x"};
    struct kw_lua_scan scan = {text, text + sizeof(text) - 1};
    for (size_t i = 0; i < sizeof(want) / sizeof(want[0]); i++) {
        struct kw_lua_token token = kw_lua_next(&scan);
        assert_int_equal(token.len, strlen(want[i]));
        assert_memory_equal(token.data, want[i], token.len);
    }
    assert_int_equal(kw_lua_next(&scan).kind, KW_LUA_END);
}

/* Truncated scripts must not crash the analysis. */
static void test_handles_truncated_scripts(void **state) {
    (void)state;
    static const char text[] = "#!lua\nlocal x = [==[a]=]]==] --[[c]] .. 'd\\\\' redis.call('get', KEYS[1]) -- e";
    for (size_t len = 0; len < sizeof(text); len++) {
        char copy[sizeof(text)];
        struct kw_str out = {0};
        memcpy(copy, text, len);
        (void)kw_keyspace_preamble_add(copy, len, kw_namespace_get(3), &out);
        kw_str_deinit(&out);
    }
}

/* A short, deterministic run of fuzz/fuzz_lua.c, with fragments that affect how the following text is tokenized. */
static void test_agrees_with_liblua(void **state) {
    (void)state;
    static const char *const pieces[] = {
        "--",
        "--[[",
        "--[=[",
        "--[=",
        "[[",
        "[=[",
        "]]",
        "]=]",
        "]==]",
        "]",
        "'",
        "'",
        "\"",
        "\"",
        "\\",
        "\\\\",
        "\\\n",
        "\\\r",
        "\\39",
        "\n",
        "\r",
        "\r\n",
        " ",
        "\v",
        "\f",
        "" /* NUL */,
        "-",
        "..",
        "...",
        ".",
        "1",
        "1e",
        "1.",
        "0x1",
        "e5",
        "x",
        "\xa0",
        "KEYS[1]",
        "redis.call('get',KEYS[1])",
        "redis.call('sort','a')",
        "redis.call('publish',1,1)",
        "redis.call('keys',1)",
        "redis.pcall('lmpop')",
        "redis.call('object')",
        "redis.call('xadd')",
        "redis.call('del',",
        "local r=redis.call r('set',",
        ")",
        ",",
        "__kw_",
        "server",
        "_G",
        " x=",
        ";",
        "(x)()",
    };
    uint64_t random = 1;
    unsigned valid = 0;
    for (unsigned i = 0; i < 20000; i++) {
        struct kw_str text = {0};
        kw_str_append_text(&text, i % 4 ? "x=" : "");
        for (unsigned count = 1 + i % 7; count > 0; count--) {
            random = random * 6364136223846793005U + 1442695040888963407U;
            const char *piece = pieces[(random >> 33) % KW_ARRAY_LEN(pieces)];
            kw_str_append(&text, piece, *piece ? strlen(piece) : 1);
        }
        valid += check_lua_text(text.data, text.len);
        kw_str_deinit(&text);
    }
    assert_true(valid > 1000);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_adds_preamble_only_when_needed),
        cmocka_unit_test(test_rewrites_only_evident_calls),
        cmocka_unit_test(test_tokenizes_comments_and_strings),
        cmocka_unit_test(test_handles_truncated_scripts),
        cmocka_unit_test(test_agrees_with_liblua),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
