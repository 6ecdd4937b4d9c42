/* Static analysis of the keys that a script may access. */
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/str.h"
#include "lua/rewrite/analysis.h"

enum { ANYTHING = KW_ANALYSIS_UNKNOWN | KW_ANALYSIS_NODE_WIDE };

#define LIBRARY "#!lua name=test\n"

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
    {ANYTHING, "return redis.call('DBSIZE')"},
    {KW_ANALYSIS_UNKNOWN, "KEYS[1] = KEYS[1] .. 'x' return redis.call('GET', KEYS[1])"},
    {KW_ANALYSIS_UNKNOWN, "table.insert(KEYS, 'x') return redis.call('GET', KEYS[2])"},
    {ANYTHING, "return loadstring(ARGV[1])()"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('GET', KEYS[1] .. ':x')"},
    {KW_ANALYSIS_UNKNOWN, "redis.call('RENAME', KEYS[1], ARGV[1])"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] k = k .. 'x' redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[2] or 'x' redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] local function f(a, k) redis.call('GET', k) end f(k, 1)"},
    {KW_ANALYSIS_UNKNOWN, "for _, k in ipairs(ARGV) do redis.call('GET', k) end"},
    {KW_ANALYSIS_UNKNOWN, "local call = redis.call call('GET', 'x')"},
    {KW_ANALYSIS_UNKNOWN, "redis['call']('GET', 'x')"},
    {ANYTHING, "return redis.call(unpack(ARGV))"},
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
    {KW_ANALYSIS_UNKNOWN, "local k, t = KEYS[1], {} k, t.x = 'x', 1 redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] for i = 1, 2 do redis.call('GET', k) k = ARGV[i] end"},
    {KW_ANALYSIS_UNKNOWN, "local k = KEYS[1] repeat local k = 'x' until redis.call('GET', k)"},
    {KW_ANALYSIS_UNKNOWN, "local function get(k) redis.call('GET', k) end get(KEYS[1]) pcall(get, 'x')"},
    {KW_ANALYSIS_UNKNOWN, "local _, t = ipairs(KEYS) do t[1] = 'x' end redis.call('GET', KEYS[1])"},
    {0, "local k = KEYS[1] do local k = 'x' end redis.call('INCRBYFLOAT', ARGV[1] == '' and k or KEYS[2], 1.5e-3)"},
    {0, "local call = redis.call local function get(keys) return call('GET', keys[1]) end return get(KEYS)"},
    {ANYTHING, "return _G['re' .. 'dis'].call('FLUSHDB')"},
    {ANYTHING, "return redis['\\99all']('FLUSHDB')"},
    {ANYTHING, "return pcall(redis.call, 'FLUSHDB')"},
    {ANYTHING, "return ("},
    {KW_ANALYSIS_RANDOMSEED, "math.randomseed(1)"},
    {0, LIBRARY "redis.register_function('f', function(names) return redis.call('GET', names[1]) end)"},
    {0, LIBRARY
     "local function f(k) redis.call('GET', k[1]) end redis.register_function{function_name = 'f', callback = f}"},
    {KW_ANALYSIS_UNKNOWN, LIBRARY "redis.register_function('f', function(_, keys) redis.call('GET', keys[1]) end)"},
    {KW_ANALYSIS_UNKNOWN, LIBRARY "local function get(keys) redis.call('GET', keys[1]) end "
                                  "redis.register_function('f', function(keys) get({'x'}) end)"},
    {KW_ANALYSIS_UNKNOWN,
     LIBRARY "local k redis.register_function('f', function(keys) k = k or keys[1] redis.call('GET', k) end)"},
    {KW_ANALYSIS_UNKNOWN, LIBRARY "local t = {} redis.register_function('f', function(keys) "
                                  "t.f = t.f or function() redis.call('GET', keys[1]) end t.f() end)"},
};

static void test_classifies_key_use(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        unsigned flags = kw_script_analyze(rows[i].text, strlen(rows[i].text), rows[i].text[0] == '#');
        flags &= ~(unsigned)KW_ANALYSIS_MISLEADS_WRAPPERS;
        if (flags != (rows[i].flags | KW_ANALYSIS_DONE)) fail_msg("%u for: %s", flags, rows[i].text);
    }
}

static void test_protects_the_globals_that_wrappers_replace(void **state KW_UNUSED) {
    static const char *const pairs[][2] = {
        {"#!lua\nlocal a a, redis, a = 1", "#!lua\nlocal a a, redis, a ,__keyway= 1"},
        {"local r = redis function r.call() _G.x = 1 end",
         "local r = redis __keyway=nil function r.call() _G.x ,__keyway= 1 end"},
        {"local redis, t = redis, {KEYS = 1} redis, t.redis, KEYS[1], other = 1", NULL},
        {"redis = 1 end", NULL},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(pairs); i++) {
        struct kw_str out = {0};
        (void)kw_script_protect_globals(pairs[i][0], strlen(pairs[i][0]), false, &out);
        assert_string_equal(out.data, pairs[i][pairs[i][1] != NULL]);
        kw_str_deinit(&out);
    }
}

/* Clients can send arbitrary text, so every substring must be safe to analyze. */
static void test_handles_any_substring(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        for (size_t end = strlen(rows[i].text); end > 0; end--) {
            for (size_t at = 0; at < end; at++) assert_true(kw_script_analyze(rows[i].text + at, end - at, at % 2));
        }
    }
}

static void test_limits_its_work(void **state KW_UNUSED) {
    static const char *const parts[] = {"(", "do ", "{", "a, ", "local a ", "a = 1 ", "function() ", "a or "};
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) {
        struct kw_str text = {0};
        kw_str_append_text(&text, "local a = ");
        while (text.len < 1000000) kw_str_append_text(&text, parts[i]);
        assert_int_equal(kw_script_analyze(text.data, text.len, false), ANYTHING);
        kw_str_deinit(&text);
    }
}

/* ---- generated scripts, which liblua runs */

/* Each "@" and the letter after it expand to a random rule with that letter. The first rule of a letter is final. */
/* clang-format off */
static const char *const grammar[] = {
    "va", "vb", "vc", "vkeys",
    "eKEYS[1]", "e@v", "e@v", "e@v", "eKEYS[2]", "eKEYS", "e@v[1]", "e'other'", "enil", "e{@e}", "e@v.x", "e(@e)", "e@e or @e",
    "e@e and @e", "eunpack(@e)", "eipairs(@e)", "etostring(@e)", "e@v(@l)", "efunction(@v, @v) @b end",
    "efunction(@v) return @l end", "efunction(...) return ... end", "eredis.call", "e@e .. @e", "e#@v",
    "l@e", "l@e, @e",
    "sredis.call('GET', @v)", "sredis.call('MGET', @l)", "sredis.call('GET', @v[1])", "slocal @v = @e", "slocal @v, @v = @l",
    "s@v = @e", "s@v, @v = @l", "s@v, @v.x = @l", "s@v[1] = @e", "s@v(@l)", "s@v('MGET', @l)", "s@v('FLUSHDB')", "spcall(@l)",
    "slocal function @v(@v) @b end", "sfunction @v(@v, @v) @b end", "sdo @b end", "sif @e then @b else @b end",
    "sfor _ = 1, 2 do @b end", "sfor @v, @v in ipairs(@e) do @b end", "srepeat @b until @e", "stable.insert(@l)",
    "b@s;", "b@s; @s;", "b@s; @s; @s;",
};
/* clang-format on */

static unsigned pick(unsigned count) {
    static uint64_t seed = 1;
    seed = seed * 6364136223846793005U + 1442695040888963407U;
    return (unsigned)(seed >> 33) % count;
}

static void generate(struct kw_str *out, const char *pattern, unsigned depth) {
    for (const char *at = pattern; *at; at++) {
        if (*at != '@') {
            kw_str_append(out, at, 1);
            continue;
        }
        unsigned first = 0, count = 0;
        for (at++; grammar[first][0] != *at;) first++;
        while (first + count < KW_ARRAY_LEN(grammar) && grammar[first + count][0] == *at) count++;
        generate(out, grammar[first + (depth > 5 && *at != 'v' ? 0 : pick(count))] + 1, depth + 1);
    }
}

/* Runs a script, or calls a library's function twice with different keys. Returns the flags that it has needed. */
static const char runner[] =
    "local text, undeclared, node_wide = ...\n"
    "local flags, declared, callback = 0, {}, nil\n"
    "local function call(name, ...)\n"
    "  if name == 'FLUSHDB' then flags = node_wide end\n"
    "  for i = 1, name == 'GET' and 1 or name == 'MGET' and select('#', ...) or 0 do\n"
    "    local key = select(i, ...)\n"
    "    if key and not declared[key] then flags = math.max(flags, undeclared) end\n"
    "  end\n"
    "  return 'reply'\n"
    "end\n"
    "local function keys(a, b) declared = {[a] = true, [b] = true} return {a, b} end\n"
    "redis = {call = call, register_function = function(_, f) callback = f end}\n"
    "KEYS = keys('a', 'b')\n"
    "local function run(f, ...)\n"
    "  local thread = coroutine.create(f)\n"
    "  debug.sethook(thread, error, '', 500)\n"
    "  coroutine.resume(thread, ...)\n"
    "end\n"
    "run(assert(loadstring(text)))\n"
    "if callback then run(callback, keys('c', 'd'), {}) run(callback, keys('e', 'f'), {}) end\n"
    "return flags";

static void test_covers_every_call_of_generated_scripts(void **state KW_UNUSED) {
    enum { SCRIPTS = 20000 };
    static const char *const patterns[] = {
        "local a, b, c, keys = KEYS[1], KEYS[2], function() end, KEYS @b",
        "local b, c = nil, {} redis.register_function('f', function(keys) local KEYS, a = keys, keys[1] @b end)"};
    unsigned safe = 0, unsafe = 0;
    lua_State *lua = luaL_newstate();
    luaL_openlibs(lua);
    assert_int_equal(luaL_loadstring(lua, runner), 0);
    for (unsigned i = 0; i < SCRIPTS; i++) {
        struct kw_str text = {0};
        generate(&text, patterns[i % 2], 0);
        unsigned flags = kw_script_analyze(text.data, text.len, i % 2);
        lua_pushvalue(lua, 1);
        lua_pushlstring(lua, text.data, text.len);
        lua_pushinteger(lua, KW_ANALYSIS_UNDECLARED_KEYS);
        lua_pushinteger(lua, KW_ANALYSIS_NODE_WIDE);
        if (lua_pcall(lua, 3, 1, 0) != 0) fail_msg("%s: %s", lua_tostring(lua, -1), text.data);
        unsigned needed = (unsigned)lua_tointeger(lua, -1);
        if (needed & ~flags) fail_msg("%u instead of %u for: %s", flags, needed, text.data);
        safe += !(flags & KW_ANALYSIS_UNDECLARED_KEYS);
        unsafe += needed != 0;
        lua_pop(lua, 1);
        kw_str_deinit(&text);
    }
    lua_close(lua);
    assert_in_range(safe, SCRIPTS / 5, SCRIPTS);
    assert_in_range(unsafe, SCRIPTS / 20, SCRIPTS);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_classifies_key_use),
        cmocka_unit_test(test_protects_the_globals_that_wrappers_replace),
        cmocka_unit_test(test_handles_any_substring),
        cmocka_unit_test(test_limits_its_work),
        cmocka_unit_test(test_covers_every_call_of_generated_scripts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
