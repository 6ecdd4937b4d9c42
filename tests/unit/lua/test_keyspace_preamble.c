/* The keyspace preamble: its form for the module, and whether scripts still compile. Also the Lua tokenizer. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/token.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "tests/fuzz/lua_oracle.h"

/* In these scripts, "@" marks where the rule is passed. */
static const char *const tagged_calls[] = {
    "return redis.call(@'hget', id .. ':x', f(x))",
    "local r = redis.call r(@'DEL', a) r(@ a and 'LPUSH' or 'RPUSH', a) t.r('get', a)",
    "redis.call --[[(]] (@ --,\n'get', t[{1, ')'}])",
    "server.call(@'set', redis.pcall(@'get', a), ...)",
    "local r = redis.call local function f(r) r('get', a) end",
    "do local r = redis.call end r('get', a)",
    "redis.call(@'get', a) local redis = t redis.call('get', a)",
    "local function f(call) call(@'get', a) end f(redis.call)",
};

static void test_passes_the_rule_to_every_call(void **state) {
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(tagged_calls); i++) {
        struct kw_str text = {0}, want = {0}, out = {0};
        struct kw_script_facts facts;
        kw_str_append_text(&want, ";");
        for (const char *at = tagged_calls[i]; *at; at++) {
            kw_str_append(*at == '@' ? &want : &text, *at == '@' ? "__keyspace," : at,
                          *at == '@' ? strlen("__keyspace,") : 1);
            if (*at != '@') kw_str_append(&want, at, 1);
        }
        kw_script_facts_init(&facts, (struct kw_arg){text.data, text.len}, false);
        kw_keyspace_preamble_append_for_module(kw_namespace_get(3), &facts, (struct kw_arg){text.data, text.len}, &out);
        assert_string_equal(out.data + out.len - want.len, want.data);
        assert_true(check_lua_text(text.data, text.len));
        kw_script_facts_deinit(&facts);
        kw_str_deinit(&text);
        kw_str_deinit(&want);
        kw_str_deinit(&out);
    }
}

static void test_tokenizes_comments_and_strings(void **state) {
    (void)state;
    static const char text[] = "a.b1 --[==[ x ]] ]==] 'q\\'s' [[l]=]ong]] 12 -- end\n~=[x";
    static const char *const want[] = {"a", ".", "b1", "q\\'s", "l]=]ong", "12", "~", "=", "[", "x"};
    struct kw_lua_scan scan = {.at = text, .end = text + sizeof(text) - 1};
    for (size_t i = 0; i < sizeof(want) / sizeof(want[0]); i++) {
        struct kw_lua_token token = kw_lua_token_next(&scan);
        assert_int_equal(token.len, strlen(want[i]));
        assert_memory_equal(token.data, want[i], token.len);
    }
    assert_int_equal(kw_lua_token_next(&scan).kind, KW_LUA_END);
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
        "__keyspace",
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
        cmocka_unit_test(test_passes_the_rule_to_every_call),
        cmocka_unit_test(test_tokenizes_comments_and_strings),
        cmocka_unit_test(test_agrees_with_liblua),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
