/* The facts that the parser finds in a script. */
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
#include "base/resp/command.h"
#include "base/str.h"
#include "lua/client_scripts/script_facts.h"

enum { UNKNOWN = KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_USE_AFTER_DELETE, ANYTHING = UNKNOWN | KW_SCRIPT_NODE_WIDE };

/* Returns the flags that the table below lists. */
static unsigned analyze(const char *text, size_t len, bool is_library) {
    struct kw_script_facts facts;
    kw_script_facts_init(&facts, (struct kw_arg){text, len}, is_library);
    kw_script_facts_deinit(&facts);
    return facts.flags & (ANYTHING | KW_SCRIPT_RANDOMSEED);
}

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
    {KW_SCRIPT_USE_AFTER_DELETE, "redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, 1) redis.call('ZADD', KEYS[1], 2, 'x')"},
    {KW_SCRIPT_USE_AFTER_DELETE, "while redis.call('LPOP', KEYS[1]) do end"},
    {KW_SCRIPT_USE_AFTER_DELETE, "redis.call('RPUSH', KEYS[1], redis.call('LPOP', KEYS[1]))"},
    {0, "redis.call('MSET', KEYS[1], 'a', KEYS[#KEYS], 'b')"},
    {0, "return redis.call('MGET', unpack(KEYS))"},
    {0, "return redis.call('INFO')"},
    {ANYTHING, "return redis.call('DBSIZE')"},
    {UNKNOWN, "KEYS[1] = KEYS[1] .. 'x' return redis.call('GET', KEYS[1])"},
    {UNKNOWN, "table.insert(KEYS, 'x') return redis.call('GET', KEYS[2])"},
    {ANYTHING, "return loadstring(ARGV[1])()"},
    {UNKNOWN, "redis.call('GET', KEYS[1] .. ':x')"},
    {UNKNOWN, "redis.call('RENAME', KEYS[1], ARGV[1])"},
    {UNKNOWN, "local k = KEYS[1] k = k .. 'x' redis.call('GET', k)"},
    {UNKNOWN, "local k = KEYS[2] or 'x' redis.call('GET', k)"},
    {UNKNOWN, "local k = KEYS[1] local function f(a, k) redis.call('GET', k) end f(k, 1)"},
    {UNKNOWN, "for _, k in ipairs(ARGV) do redis.call('GET', k) end"},
    {UNKNOWN, "local call = redis.call call('GET', 'x')"},
    {UNKNOWN, "redis['call']('GET', 'x')"},
    {ANYTHING, "return redis.call(unpack(ARGV))"},
    {UNKNOWN, "redis.call('MSET', KEYS[1], unpack(ARGV))"},
    {UNKNOWN, "redis.call('BITOP', unpack(ARGV))"},
    {UNKNOWN, "local t = KEYS t[1] = 'x' redis.call('GET', KEYS[1])"},
    {UNKNOWN, "rawset(KEYS, 1, 'x') redis.call('GET', KEYS[1])"},
    {UNKNOWN, "local a KEYS[1], a = 'x', 1 redis.call('GET', KEYS[1])"},
    {UNKNOWN, "local function f(KEYS) redis.call('GET', KEYS[1]) end f(ARGV)"},
    {UNKNOWN, "local k = unpack(KEYS) .. 'x' redis.call('GET', k)"},
    {UNKNOWN, "local function unpack() return 'x' end redis.call('GET', unpack(KEYS))"},
    {UNKNOWN, "local a, k = unpack(ARGV) if a then redis.call('GET', k) end return a, KEYS[1]"},
    {0, "local unpack = unpack or table.unpack redis.call('MGET', unpack(KEYS))"},
    {0, "redis.call('HSET', KEYS[1], unpack(ARGV)) redis.call('MSET', KEYS[1], tostring(#KEYS))"},
    {UNKNOWN, "local k, t = KEYS[1], {} k, t.x = 'x', 1 redis.call('GET', k)"},
    {UNKNOWN, "local k = KEYS[1] for i = 1, 2 do redis.call('GET', k) k = ARGV[i] end"},
    {UNKNOWN, "local k = KEYS[1] repeat local k = 'x' until redis.call('GET', k)"},
    {UNKNOWN, "local function get(k) redis.call('GET', k) end get(KEYS[1]) pcall(get, 'x')"},
    {UNKNOWN, "local _, t = ipairs(KEYS) do t[1] = 'x' end redis.call('GET', KEYS[1])"},
    {0, "local k = KEYS[1] do local k = 'x' end redis.call('INCRBYFLOAT', ARGV[1] == '' and k or KEYS[2], 1.5e-3)"},
    {0, "local call = redis.call local function get(keys) return call('GET', keys[1]) end return get(KEYS)"},
    {ANYTHING, "return _G['re' .. 'dis'].call('FLUSHDB')"},
    {ANYTHING, "return redis['\\99all']('FLUSHDB')"},
    {ANYTHING, "return pcall(redis.call, 'FLUSHDB')"},
    {ANYTHING, "return ("},
    {KW_SCRIPT_RANDOMSEED, "math.randomseed(1)"},
    {0, LIBRARY "redis.register_function('f', function(names) return redis.call('GET', names[1]) end)"},
    {0, LIBRARY
     "local function f(k) redis.call('GET', k[1]) end redis.register_function{function_name = 'f', callback = f}"},
    {0, LIBRARY "redis.register_function('version', function() return 1 end)"},
    {UNKNOWN, LIBRARY "redis.register_function('f', function(...) local keys = ... keys[1] = 'x' end)"},
    {UNKNOWN, LIBRARY "redis.register_function('f', function(_, keys) redis.call('GET', keys[1]) end)"},
    {UNKNOWN, LIBRARY "local function get(keys) redis.call('GET', keys[1]) end "
                      "redis.register_function('f', function(keys) get({'x'}) end)"},
    {UNKNOWN, LIBRARY "local k redis.register_function('f', function(keys) k = k or keys[1] redis.call('GET', k) end)"},
    {UNKNOWN, LIBRARY "local t = {} redis.register_function('f', function(keys) "
                      "t.f = t.f or function() redis.call('GET', keys[1]) end t.f() end)"},
};

static void test_classifies_key_use(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        unsigned flags = analyze(rows[i].text, strlen(rows[i].text), rows[i].text[0] == '#');
        if (flags != rows[i].flags) fail_msg("%u for: %s", flags, rows[i].text);
    }
}

static void test_finds_the_keys_that_commands_use(void **state KW_UNUSED) {
    static const struct {
        uint64_t used;
        const char *text;
    } scripts[] = {
        {0, "return {KEYS[1], #KEYS, unpack(KEYS)}"},
        {1, "redis.call('HSET', KEYS[1], KEYS[2], tonumber(KEYS[3])) redis.call('PUBLISH', KEYS[4], 1)"},
        {1, "for i = 2, #KEYS do redis.call('RPUSH', KEYS[1], KEYS[i]) end"},
        {5, "redis.call('MSET', KEYS[1], KEYS[2], KEYS[3], KEYS[4])"},
        {6, "local k = KEYS[2] for _ = 1, 2 do redis.call('GET', k) k = KEYS[3] end"},
        {6, "local function get(k) return redis.call('GET', k) end return get(KEYS[2]) or get(ARGV[1] and KEYS[3])"},
        {3, "redis.call(ARGV[1] and 'SET' or 'RENAME', KEYS[1], KEYS[2])"},
        {UINT64_C(1) << 63, "redis.call('GET', KEYS[64])"},
        {2, LIBRARY "redis.register_function('f', function(keys) redis.call('SET', keys[2], keys[1]) end)"},
        {UINT64_MAX, "redis.call('GET', KEYS[1 + 1])"},
        {UINT64_MAX, "redis.call('GET', KEYS[1e1])"},
        {UINT64_MAX, "redis.call('GET', KEYS[0x2])"},
        {UINT64_MAX, "redis.call('GET', KEYS[1 and 2])"},
        {UINT64_MAX, "redis.call('GET', KEYS[65])"},
        {UINT64_MAX, "redis.call('GET', KEYS[1] or KEYS[#KEYS])"},
        {UINT64_MAX, "redis.call('DEL', unpack(KEYS, 2))"},
        {UINT64_MAX, "for _, k in ipairs(KEYS) do redis.call('DEL', k) end"},
        {UINT64_MAX, "local t = {KEYS[2]} redis.call('GET', t[1])"},
        {UINT64_MAX, "table.remove(KEYS, 1) redis.call('GET', KEYS[1])"},
        {UINT64_MAX, "redis.call('SPUBLISH', KEYS[2], KEYS[1])"},
        {UINT64_MAX, "redis.call('SORT', KEYS[1], 'STORE', KEYS[2])"},
        {UINT64_MAX, "redis.call(ARGV[1], KEYS[1], KEYS[2])"},
        {UINT64_MAX, "redis.newer_function(KEYS[2])"},
        {UINT64_MAX, "return ("},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        struct kw_script_facts facts;
        kw_script_facts_init(&facts, kw_arg_of(scripts[i].text), scripts[i].text[0] == '#');
        kw_script_facts_deinit(&facts);
        if (~facts.unused_keys != scripts[i].used) fail_msg("%s", scripts[i].text);
    }
}

static void test_protects_the_globals_that_wrappers_replace(void **state KW_UNUSED) {
    static const char *const pairs[][2] = {
        {"#!lua\nlocal a a, redis, a = 1", "#!lua\nlocal a a, redis, a ,__keyway= 1"},
        {"local r = redis function r.call() _G.x = 1 end",
         "local r = redis __keyway=nil function r.call() _G.x ,__keyway= 1 end"},
        {"local redis, t = redis, {KEYS = 1} redis, t.redis, KEYS[1], other = 1", NULL},
        {"redis = 1 end", NULL},
        {"--keyway\nreturn 1", " --keyway\nreturn 1"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(pairs); i++) {
        struct kw_str out = {0};
        struct kw_script_facts facts;
        kw_script_facts_init(&facts, kw_arg_of(pairs[i][0]), false);
        kw_script_facts_append_protected(&facts, kw_arg_of(pairs[i][0]), 0, &out);
        kw_script_facts_deinit(&facts);
        assert_string_equal(out.data, pairs[i][pairs[i][1] != NULL]);
        kw_str_deinit(&out);
    }
}

/* Clients can send arbitrary text, so every substring must be safe to analyze. */
static void test_handles_any_substring(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        for (size_t end = strlen(rows[i].text); end > 0; end--) {
            for (size_t at = 0; at < end; at++) (void)analyze(rows[i].text + at, end - at, at % 2);
        }
    }
}

static void test_limits_its_work(void **state KW_UNUSED) {
    static const char *const parts[] = {"(", "do ", "{", "a, ", "local a ", "a = 1 ", "function() ", "a or "};
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) {
        struct kw_str text = {0};
        kw_str_append_text(&text, "local a = ");
        while (text.len < 1000000) kw_str_append_text(&text, parts[i]);
        assert_int_equal(analyze(text.data, text.len, false), ANYTHING);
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
    "eKEYS[1] .. @e", "e@v .. ':' .. 1 + 1", "e'x' .. @v", "e@v .. 'x' == 1", "e#@v .. 'x'", "estring.format('%s:%s', @l)",
    "estring.format(@e, @v)", "e'%s'", "e'x%s'", "esetmetatable({}, {__concat = function() return 'other' end})",
    "e'GET'", "e'MGET'", "eredis", "e@v.call", "eredis.pcall",
    "l@e", "l@e, @e",
    "sredis.call('GET', @v)", "sredis.call('MGET', @l)", "sredis.call('GET', @v[1])", "slocal @v = @e", "slocal @v, @v = @l",
    "s@v = @e", "s@v, @v = @l", "s@v, @v.x = @l", "s@v[1] = @e", "s@v(@l)", "s@v('MGET', @l)", "s@v('FLUSHDB')", "spcall(@l)",
    "slocal function @v(@v) @b end", "sfunction @v(@v, @v) @b end", "sdo @b end", "sif @e then @b else @b end",
    "sfor _ = 1, 2 do @b end", "sfor @v, @v in ipairs(@e) do @b end", "srepeat @b until @e", "stable.insert(@l)",
    "sredis.call('GET', @v .. ':x')", "slocal @v = @v .. @e",
    "sredis.call(@e, @v)", "sredis.call('ECHO', @e)", "sdo return @l end",
    "slocal function f(@v, ...) return ... end redis.call('ECHO', f(@l))", "eunpack(keys)",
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

/*
 * Runs a script, or calls a library's function twice with different keys. Each listed call has been given the names of
 * its possible commands as a first argument. Returns the flags that the script has needed, and a bit for each
 * position in KEYS that it has used as a key.
 */
static const char runner[] =
    "local text, undeclared, node_wide, hidden, computed, reads_keys, unrelated = ...\n"
    "local extended = {0, 0}\n"
    "local needed, declared, used, callback = {}, {}, {0, 0}, nil\n"
    "local function read(...) for i = 1, select('#', ...) do\n"
    "  if declared[select(i, ...) or 0] then needed[reads_keys] = true end\n"
    "end end\n"
    "local function call(names, name, ...)\n"
    "  if type(names) ~= 'string' or names:sub(1, 1) ~= '|' then needed[hidden] = true return 'reply' end\n"
    "  if name and not names:find('|' .. tostring(name) .. '|', 1, true) then needed[computed] = true end\n"
    "  if name == 'FLUSHDB' then needed[node_wide] = true end\n"
    "  if name == 'ECHO' then read(...) end\n"
    "  for i = 1, name == 'GET' and 1 or name == 'MGET' and select('#', ...) or 0 do\n"
    "    local key = select(i, ...)\n"
    "    if key and not declared[key] then needed[undeclared] = true end\n"
    "    local base = key and not declared[key] and (type(key) == 'string' and declared[key:sub(1, 1)] or 0)\n"
    "    if base == 0 then needed[unrelated] = true elseif base then extended[base] = base end\n"
    "    if key and declared[key] then used[declared[key]] = declared[key] end\n"
    "  end\n"
    "  return 'reply'\n"
    "end\n"
    "local function keys(a, b) declared = {[a] = 1, [b] = 2} return {a, b} end\n"
    "redis = {call = call, pcall = call, register_function = function(_, f) callback = f end}\n"
    "KEYS = keys('a', 'b')\n"
    "local function run(f, ...)\n"
    "  local thread = coroutine.create(f)\n"
    "  debug.sethook(thread, function() debug.sethook(error, '', 1) end, '', 500) -- pcall cannot outlast this\n"
    "  read(coroutine.resume(thread, ...))\n"
    "end\n"
    "run(assert(loadstring(text)))\n"
    "if callback then run(callback, keys('c', 'd'), {}) run(callback, keys('e', 'f'), {}) end\n"
    "local flags = 0 for flag in pairs(needed) do flags = flags + flag end\n"
    "return flags, used[1] + used[2], extended[1] + extended[2]";

static void push_with_listed_calls(lua_State *lua, const struct kw_str *text, const struct kw_script_facts *facts) {
    struct kw_str marked = {0};
    size_t from = 0;
    for (size_t i = 0; i < facts->call_count; from = facts->calls[i++].offset) {
        kw_str_printf(&marked, "%.*s'|", (int)(facts->calls[i].offset - from), text->data + from);
        for (size_t n = 0; n < facts->literal_count; n++)
            if (facts->calls[i].literals >> n & 1) kw_str_printf(&marked, "%.*s|", KW_ARG(facts->literals[n].text));
        kw_str_append_text(&marked, "',");
    }
    kw_str_append_text(&marked, text->data + from);
    lua_pushlstring(lua, marked.data, marked.len);
    kw_str_deinit(&marked);
}

static void test_covers_every_call_of_generated_scripts(void **state KW_UNUSED) {
    enum { SCRIPTS = 30000 };
    static const char *const patterns[] = {
        "local a, b, c, keys = KEYS[1], KEYS[2], function() end, KEYS @b",
        "local b, c = nil, {} redis.register_function('f', function(keys) local KEYS, a = keys, keys[1] @b end)"};
    static const unsigned checked[] = {KW_SCRIPT_UNDECLARED_KEYS, KW_SCRIPT_NODE_WIDE,  KW_SCRIPT_HIDDEN_CALLS,
                                       KW_SCRIPT_COMPUTED_CALLS,  KW_SCRIPT_READS_KEYS, KW_SCRIPT_UNRELATED_KEYS};
    unsigned ever_needed = 0, safe = 0, partly_used = 0, proven = 0;
    lua_State *lua = luaL_newstate();
    luaL_openlibs(lua);
    assert_int_equal(luaL_loadstring(lua, runner), 0);
    for (unsigned i = 0; i < SCRIPTS; i++) {
        struct kw_str text = {0};
        struct kw_script_facts facts;
        generate(&text, patterns[i % 2], 0);
        kw_script_facts_init(&facts, (struct kw_arg){text.data, text.len}, i % 2);
        lua_pushvalue(lua, 1);
        push_with_listed_calls(lua, &text, &facts);
        for (size_t n = 0; n < KW_ARRAY_LEN(checked); n++) lua_pushinteger(lua, checked[n]);
        if (lua_pcall(lua, 1 + KW_ARRAY_LEN(checked), 3, 0) != 0) fail_msg("%s: %s", lua_tostring(lua, -1), text.data);
        unsigned needed = (unsigned)lua_tointeger(lua, -3), used = (unsigned)lua_tointeger(lua, -2);
        unsigned extended = facts.flags & KW_SCRIPT_UNRELATED_KEYS ? 0 : (unsigned)lua_tointeger(lua, -1);
        if (extended & ~facts.extended_keys) fail_msg("another key is extended in: %s", text.data);
        proven += extended != 0;
        if (used & facts.unused_keys) fail_msg("an unused key is used in: %s", text.data);
        partly_used += used && facts.unused_keys & 3;
        if (needed & ~facts.flags) fail_msg("%u instead of %u for: %s", facts.flags, needed, text.data);
        safe += !(facts.flags & KW_SCRIPT_UNDECLARED_KEYS);
        ever_needed |= needed;
        lua_pop(lua, 3);
        kw_script_facts_deinit(&facts);
        kw_str_deinit(&text);
    }
    lua_close(lua);
    assert_in_range(safe, SCRIPTS / 5, SCRIPTS);
    assert_in_range(proven, SCRIPTS / 200, SCRIPTS);
    assert_in_range(partly_used, SCRIPTS / 100, SCRIPTS);
    for (size_t n = 0; n < KW_ARRAY_LEN(checked); n++) assert_true(ever_needed & checked[n]);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_classifies_key_use),
        cmocka_unit_test(test_finds_the_keys_that_commands_use),
        cmocka_unit_test(test_protects_the_globals_that_wrappers_replace),
        cmocka_unit_test(test_handles_any_substring),
        cmocka_unit_test(test_limits_its_work),
        cmocka_unit_test(test_covers_every_call_of_generated_scripts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
