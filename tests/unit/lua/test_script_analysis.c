/* Static analysis of the keys that a script may access. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "lua/rewrite/analysis.h"

static const struct {
    unsigned flags;
    const char *text;
} rows[] = {
    {0, ""},
    {0, "return redis.call('GET', KEYS[1]) .. redis.sha1hex('x') -- redis.call('GET', 'other')"},
    {0, "local a, n, b = KEYS[1], tonumber(ARGV[1], 10), KEYS[2] redis.call('DECRBY', a, n) redis.pcall('INCR', b)"},
    {0, "for i, key in ipairs(KEYS) do if key == 'x' then redis.call('SET', key, ARGV[i]) end end"},
    {0, "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"},
    {0, "redis.call('PUBLISH', 'channel', redis.call('TIME')[1])"},
    {KW_ANALYSIS_USE_AFTER_DELETE, "redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, 1) redis.call('ZADD', KEYS[1], 2, 'x')"},
    {KW_ANALYSIS_USE_AFTER_DELETE, "while redis.call('LPOP', KEYS[1]) do end"},
    {KW_ANALYSIS_USE_AFTER_DELETE, "redis.call('RPUSH', KEYS[1], redis.call('LPOP', KEYS[1]))"},
    {0, "redis.call('MSET', KEYS[1], 'a', KEYS[#KEYS], 'b')"},
    {0, "return redis.call('MGET', unpack(KEYS))"},
    {0, "return redis.call('INFO')"},
    {KW_ANALYSIS_UNKNOWN, "return redis.call('DBSIZE')"},
    {KW_ANALYSIS_UNKNOWN, "KEYS[1] = KEYS[1] .. 'x' return redis.call('GET', KEYS[1])"},
    {KW_ANALYSIS_UNKNOWN, "table.insert(KEYS, 'x') return redis.call('GET', KEYS[2])"},
    {KW_ANALYSIS_UNKNOWN, "return loadstring(ARGV[1])()"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('GET', KEYS[1] .. ':x')"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('RENAME', KEYS[1], ARGV[1])"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] k = k .. 'x' redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[2] or 'x' redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] local function f(a, k) redis.call('GET', k) end"},
    {KW_ANALYSIS_UNKNOWN, "for _, k in ipairs(ARGV) do redis.call('GET', k) end"},
    {KW_ANALYSIS_UNKNOWN, "local call = redis.call call('GET', 'x')"},
    {KW_ANALYSIS_UNKNOWN, "redis['call']('GET', 'x')"},
    {KW_ANALYSIS_UNKNOWN, "return redis.call(unpack(ARGV))"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('MSET', KEYS[1], unpack(ARGV))"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('BITOP', unpack(ARGV))"},
    {KW_ANALYSIS_UNKNOWN, "local t = KEYS t[1] = 'x' redis.call('GET', KEYS[1])"},
    {KW_ANALYSIS_UNKNOWN, "rawset(KEYS, 1, 'x') redis.call('GET', KEYS[1])"},
    {KW_ANALYSIS_UNKNOWN, "local a KEYS[1], a = 'x', 1 redis.call('GET', KEYS[1])"},
    {KW_ANALYSIS_UNKNOWN, "local function f(KEYS) redis.call('GET', KEYS[1]) end f(ARGV)"},
    {KW_ANALYSIS_UNKNOWN, "local k = unpack(KEYS) .. 'x' redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local function unpack() return 'x' end redis.call('GET', unpack(KEYS))"},
    {KW_ANALYSIS_UNKNOWN, "local a, k = unpack(ARGV) if a then redis.call('GET', k) end return a, KEYS[1]"},
    {0, "local unpack = unpack or table.unpack redis.call('MGET', unpack(KEYS))"},
    {0, "redis.call('HSET', KEYS[1], unpack(ARGV)) redis.call('MSET', KEYS[1], tostring(#KEYS))"},
};

static void test_classifies_key_use(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        unsigned flags = kw_script_analyze(rows[i].text, strlen(rows[i].text));
        if (flags != (rows[i].flags | KW_ANALYSIS_DONE)) fail_msg("%u for: %s", flags, rows[i].text);
    }
}

/* Clients can send arbitrary text, so every substring must be safe to analyze. */
static void test_handles_any_substring(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        for (size_t end = strlen(rows[i].text); end > 0; end--) {
            for (size_t at = 0; at < end; at++) assert_true(kw_script_analyze(rows[i].text + at, end - at));
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_classifies_key_use),
                                       cmocka_unit_test(test_handles_any_substring)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
