/* The keyspace preamble: deciding whether a script needs it, and locating it afterward. Also the Lua tokenizer. */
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
        struct kw_str out = {0};
        size_t at = 0, preamble_len = 0, len = strlen(text);
        enum kw_script_mapping mapping = kw_keyspace_preamble_add(text, len, kw_namespace_get(3), &out);
        if ((mapping == KW_SCRIPT_PLAIN) != (scripts[i].mapping == KW_SCRIPT_PLAIN))
            fail_msg("%s: %d", text, (int)mapping);
        if (out.len) {
            assert_true(kw_keyspace_preamble_find(out.data, out.len, &at, &preamble_len));
            assert_int_equal(out.len, len + preamble_len);
            assert_memory_equal(out.data, text, at);
            assert_memory_equal(out.data + at + preamble_len, text + at, len - at);
            assert_null(memchr(out.data + at, '\n', preamble_len)); /* line numbers are preserved */
        }
        assert_false(kw_keyspace_preamble_find(text, len, &at, &preamble_len));
        kw_str_deinit(&out);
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
        cmocka_unit_test(test_tokenizes_comments_and_strings),
        cmocka_unit_test(test_handles_truncated_scripts),
        cmocka_unit_test(test_agrees_with_liblua),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
