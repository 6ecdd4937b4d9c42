/* Which function libraries keep state in their variables. */
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "lua/client_scripts/library_state.h"
#include "lua/scripts/embedded.h"

#define HEAD          "#!lua name=test\n"
#define F(body)       " redis.register_function('f', function(keys, args) " body " end) "
#define G(body)       " redis.register_function{function_name = 'g', callback = function(keys, args) " body " end} "
#define COUNTER_MAKER "local function make() local count = 0 return function() count = count + 1 return count end end "
#define APPEND_HELPER "local function append(list, item) list[#list + 1] = item return list end "

static const struct {
    const char *variable, *code;
} libraries[] = {
    {"n", "local n = 0" F("n = n + 1 return n")},
    {"last", "local last" F("last = args[1]") G("return last")},
    {"last", "local last" F("local old = last last = args[1] return old")},
    {"seen", "local seen = {}" F("seen[keys[1]] = true") G("return seen[keys[1]]")},
    {"seen", "local seen = {}" F("local alias = seen alias.n = 1")},
    {"log", "local log = {} local other = log" F("table.insert(other, 1) return #log")},
    {"log", "local log = {}" F("local add = table.insert add(log, 1) return #log")},
    {"queue", "local queue = {1, 2}" F("return table.remove(queue)")},
    {"log", "local log = {} " APPEND_HELPER F("return append(log, 1)")},
    {"log", "local log = {} " APPEND_HELPER F("return pcall(append, log, 1)")},
    {"log", "local log = {} local function get() return 1, log end" F("local _, t = get() t[1] = args[1]")},
    {"log", "local log = {} local function add(...) local t = ... t.x = 1 end" F("add(log)")},
    {"state", "local state = {inner = {n = 0}}" F("local t = state.inner t.n = t.n + 1 return t.n")},
    {"rows", "local rows = {{}, {}}" F("for _, row in ipairs(rows) do row.n = args[1] end")},
    {"rows", "local rows = {a = {}}" F("for _, row in pairs(rows) do rawset(row, 'n', 1) end")},
    {"state", "local state = {}" F("local box = {state} box[1].n = 1")},
    {"state", "local state = {}" F("(args[1] and state or {}).n = 1")},
    {"counter", "local counter = {n = 0} function counter:next() self.n = self.n + 1 return self.n end" F(
                    "return counter:next()")},
    {"count", COUNTER_MAKER "local next_id = make()" F("return next_id()")},
    {"count", COUNTER_MAKER "redis.register_function('f', make())"},
    {"count", COUNTER_MAKER "local id" F("id = id or make() return id()")},
    {"words", "local words = ('a b'):gmatch('%a')" F("return words()")},
    {"n", "local n = 0" F("return (args[1]:gsub('.', function() n = n + 1 return n end))")},
    {"n", "local n, C = 0, {} C.__index = C function C:f() n = n + 1 return n end" F("return setmetatable({}, C):f()")},
    {"n", "local n = 0" F("xpcall(error, function() n = n + 1 end) return n")},
    {"C", "local C = {n = 0}" F("local class = getmetatable(setmetatable({}, C)) class.n = class.n + 1")},
    {"n", "local n = 0" F("if args[1] then n = 1 elseif args[2] then n = 2 end return n")},
    {"n", "local n = 0" F("if args[1] then n = 1 elseif args[2] then keys = 2 else n = 3 end return n")},
    {"D", "local D = {a = {}}" F("local t = D.a if type(t) == 'table' then t.n = 1 end")},
    {"D", "local D = {}" F("local t = args[1] if type(t) ~= 'table' then t = D end t.n = 1")},
    {"n", "local n = 0 local function run(f) if type(f) ~= 'table' then return f() end end" F(
              "return run(function() n = n + 1 return n end)")},
    /* These are not always restored. */
    {"on", "local on" F("on = true if args[1] then return 1 end on = nil") G("return on")},
    {"on", "local on" F("on = true if args[1] then on = nil end") G("return on")},
    {"on", "local on" F("on = nil on = args[1]") G("return on")},
    {"on", "local on" F("on = true on = false") G("return on")},
    {"on", "local on" F("for i = 1, 2 do if i == 2 then return end on = true end on = nil") G("return on")},
    {"on", "local on on = 1" F("on = nil") G("return on")},
    {"on", "local on local function set(v) on = v end set(1)" F("on = nil") G("return on")},
    {"on", "local on local function set() on = 1 end" F("on = nil return set()") G("return on")},
    /* These only look like lazy constants. */
    {"n", "local n" F("n = (n or 0) + 1 return n")},
    {"n", "local n = 1" F("if not (not n) then n = n + 1 end return n")},
    {"n", "local n = 1" F("if not n == false then n = n + 1 end return n")},
    {"t", "local t" F("if t then return t else t = 1 end return 2")},
    {"ran", "local ran" F("if ran then return ran end ran = true")},
    {"ran", "local ran, NO = nil, 0" F("if ran then return ran end ran = 1 return NO")},
    {"first", "local first" F("if not first then first = args[1] end return first")},
    {"start", "local start" F("start = start or redis.call('TIME')[1] return start")},
    {"seed", "local seed local function r() return math.random() end" F("seed = seed or r() return seed")},
    {"ran", "local ran" F("if not ran then ran = true return 'first' end return 'again'")},
    {"ran", "local ran" F("local r = 0 if not ran then ran = true r = 1 end return r")},
    {"ran", "local ran" F("if not ran then ran = true redis.call('DEL', keys[1]) end")},
    {"ran", "local ran" F("if ran then return end ran = true return 1")},
    {"on", "local on" F("if not on then on = true else on = false end return on")},
    {"on", "local on" F("on = on or true") G("return on")},
    {"on", "local on" F("if args[1] then on = on or true end return on")},
    {"M", "local M = {}" F("M.on = M.on or true") G("return M.on")},
    {"mode", "local mode" F("mode = mode or 'f' return mode") G("mode = mode or 'g' return mode")},
    {"n", "local n, quiet = 0" F("if not quiet then n = n + 1 end return n")},
    {"memo", "local memo" F("memo = memo or {} memo[args[1]] = 1")},
    {"t", "local t" F("t = t or cjson.decode('{}') t.a.n = args[1]")},
    {"n", "-- keyway:cache memo, nn\nlocal n, memo = 0, {}" F("memo[1] = 1 n = n + 1 return n")},

    {"", F("local n = 0 n = n + 1 local t = {} t[1] = n table.insert(keys, 1) return t")},
    {"", "local LIMIT, NAMES = 5, {'a'} LIMIT = 6 NAMES[2] = 'b'" F("return NAMES[LIMIT]")},
    {"", APPEND_HELPER "local NAMES = append({}, 'a')" F("return append({}, NAMES[1])")},
    {"", "local DEFAULTS = {a = {}}" F("local t = {} for k, v in pairs(DEFAULTS) do t[k] = v end t.b = 1 return t")},
    {"", "local DEFAULTS = {}" F("local t = {defaults = DEFAULTS, out = {}} t.out[1] = 1 return t.out")},
    {"", COUNTER_MAKER F("local next_id = make() return next_id()")},
    {"", "local C = {} function C:new() self.__index = self return setmetatable({}, self) end function C:set() self.x "
         "= 1 end" F("C:new():set()")},
    {"", "local n = 0 local function unused() n = n + 1 end" F("return n")},
    {"", "local lib = redis" F("lib.redis = redis")},
    {"", "local pi" F("if not pi then pi = math.pi end return pi") G("if not pi then\n pi = math.pi\n end return pi")},
    {"", "local t" F("if t == nil then t = {} for i = 1, 9 do t[i] = i * i end end return t[args[1]]")},
    {"", "local t " APPEND_HELPER F("t = t or append({}, 1) return append({}, t[1])")},
    {"", "local t local function get() if t then return t end local new = {} new[1] = 1 t = new return t end" F(
             "return get()[1]")},
    {"", "local ready, a local function init() if not ready then a = {1} ready = true end end" F("init() return a[1]")},
    {"", "local ready, a local function init() a = {1} ready = true end" F("if not ready then init() end return a[1]")},
    {"", "local ready, a local function init() if ready then return end a = 1 ready = true end" F("init() return a")},
    {"", "local t" F("if t then return t end local new = {} t = new return new")},
    {"", "local M = {} local function get() if M.t then return M.t end M.t = {} return M.t end" F("return get()")},
    {"", "local t" F("if (not t) then t = {} end return t")},
    {"", "local t" F("if not(t) then t = {} end return t")},
    {"", "local t" F("if (t == nil) then t = {} end return t")},
    {"", "local t" F("if nil == t then t = {} end return t")},
    {"", "local t" F("if type(t) ~= 'table' then t = {} end return t")},
    {"", "local t local function get() if (t) then return t; end; t = {}; return t; end" F("return get()")},
    {"", "local t local function get() if t then return t else t = {} return t end end" F("return get()")},
    {"", "local t = {} local function get() if #t > 0 then return t end t[1] = 1 return t end" F("return get()")},
    {"", "local n" F("if args[1] then n = 1 elseif args[2] then n = 2 else n = 3 end return n")},
    {"", "local n" F("do n = args[1] end return n")},
    {"", "local D = {a = {}} local function copy(t) if type(t) ~= 'table' then return t end local r = {} "
         "for k, v in pairs(t) do r[k] = copy(v) end return r end" F("copy(D).a.n = 1")},
    {"", "local D = {a = {}} local function copy(t) local r = {} for k, v in pairs(t) do "
         "if type(v) == 'table' then r[k] = copy(v) else r[k] = v end end return r end" F("copy(D).a.n = 1")},
    {"", "local M = {}" F("M.max = M.max or math.huge return M.max")},
    {"", "local t = {}" F("if #t == 0 then for i = 1, 9 do t[i] = i end end return t")},
    {"", "local t = {}" F("if next(t) == nil then t.a = 1 end return t.a")},
    {"", "local call local function get(k) return call('GET', k) end" F("call = redis.call return get(keys[1])")},
    {"", "local now local function age(t) return now - t end" F("now = redis.call('TIME')[1] return age(1)")},
    {"", "local last" F("last = args[1]")},
    {"", "local log local function add(v) if log then log[#log + 1] = v end end "
         "local function finish() local all = log log = nil return all end" F(
             "if args[1] then return 0 end log = {} add(1) if args[2] then return finish() end add(2) return finish()")
             G("add(3)")},
    {"", "local n = 0" F("for _ in ipairs(args) do n = n + 1 end local total = n n = 0 return total")},
    {"",
     "local memo, hits = {}, 0 -- keyway:cache memo hits\n" F("memo[1] = memo[1] or {} memo[1].n = 1 hits = hits + 1")},
    {"", "-- keyway:cache *\nlocal n = 0" F("n = n + 1 return n")},
    {"", "local n = 0" F("n = n + 1 return n") "end"},
};

static void test_names_the_variable(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(libraries); i++) {
        struct kw_str code = {0};
        kw_str_printf(&code, HEAD "%s", libraries[i].code);
        struct kw_library_state found = kw_library_state_find((struct kw_arg){code.data, code.len});
        bool is_right = libraries[i].variable[0] ? kw_arg_equals(found.variable, libraries[i].variable)
                                                 : !kw_library_state_exists(&found);
        if (!is_right) fail_msg("'%.*s' for: %s", (int)found.variable.len, found.variable.data, libraries[i].code);
        for (size_t len = 0; len < code.len; len++) (void)kw_library_state_find((struct kw_arg){code.data, len});
        kw_str_deinit(&code);
    }
    assert_int_equal(kw_library_state_find(kw_arg_of(HEAD "local n = 0\n" F("\nn = n + 1 return n\n"))).line, 4);
}

static void test_accepts_the_built_in_library(void **state KW_UNUSED) {
    struct kw_library_state found = kw_library_state_find(kw_arg_of(kw_lua_library));
    assert_false(kw_library_state_exists(&found));
}

static void test_handles_a_large_library(void **state KW_UNUSED) {
    struct kw_str code = {0};
    kw_str_append_text(&code, HEAD APPEND_HELPER "local M, NAMES = {}, {'a'}\n");
    for (int i = 0; i < 1000; i++) {
        kw_str_printf(
            &code,
            "function M.f%d(keys, args) local t = {n = %d} for _, name in ipairs(NAMES) do append(t, name) end\n"
            "return redis.call('HSET', keys[1], unpack(t)) end redis.register_function('f%d', M.f%d)\n",
            i, i, i, i);
    }
    struct kw_library_state found = kw_library_state_find((struct kw_arg){code.data, code.len});
    assert_false(kw_library_state_exists(&found));
    while (code.len < 8000000) kw_str_append_text(&code, "M.x = {} ");
    assert_true(kw_library_state_find((struct kw_arg){code.data, code.len}).is_unknown);
    kw_str_deinit(&code);
}

/* ---- generated libraries, which liblua runs */

/* Each "@" and the letter after it expand to a random rule with that letter. The first rule of a letter is final. */
/* clang-format off */
static const char *const grammar[] = {
    "vx", "vy", "vx", "vy", "va", "vb", "vt",
    "e1", "e@v", "e@v", "e@v", "eargs[1]", "e{}", "e{@e}", "e{n = @e}", "e@v.n", "e@v[1]", "e(@e or @e)", "e(@e and @e)",
    "e@v(@e)", "eid(@e)", "efunction(y) @b end", "e(@v.n or 0) + 1", "eunpack(@v)", "e#@v", "etrue", "eM.m",
    "slocal @v = @e", "s@v = @e", "s@v = @e", "s@v.n = @e", "s@v[1] = @e", "stable.insert(@v, @e)", "spcall(@v, @e)",
    "sput(@v, @e)", "sif @e then @b end", "sif not a then a = @e; @b end", "sb = b or @e", "sif not @v then @b end",
    "sfor _, y in ipairs(@v) do @b end", "sdo return @e end", "sif @v then return @v end", "sM.m = M.m or @e",
    "sif @e then @b else @b end", "sif type(@v) ~= 'table' then @b end", "sif type(@v) == 'table' then @b else @b end",
    "sa = @e; @b a = nil", "sb = nil", "sdo @b end", "sif (@v == nil) then @b end", "sif @v then return @v else @b end",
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
        generate(out, grammar[first + (depth > 4 && *at != 'v' ? 0 : pick(count))] + 1, depth + 1);
    }
}

/* Returns true if a call's result differs between a library that has served earlier calls, and a fresh one. */
static const char runner[] =
    "local chunk = assert(loadstring(...))\n"
    "local function show(value, depth)\n"
    "  if type(value) ~= 'table' or depth > 3 then return type(value) .. tostring(tonumber(value) or not value) end\n"
    "  return '{' .. show(value[1], depth + 1) .. show(value.n, depth + 1) .. #value .. '}'\n"
    "end\n"
    "local function load_library()\n"
    "  local functions = {}\n"
    "  redis = {register_function = function(name, f) functions[name] = f end}\n"
    "  chunk()\n"
    "  return functions\n"
    "end\n"
    "local function run(f, argument)\n"
    "  local thread = coroutine.create(f)\n"
    "  debug.sethook(thread, function() debug.sethook(error, '', 1) end, '', 2000) -- pcall cannot outlast this\n"
    "  local succeeded, result = coroutine.resume(thread, {}, {argument})\n"
    "  return succeeded and show(result, 0)\n"
    "end\n"
    "local used = load_library()\n"
    "for i, name in ipairs({'f', 'g', 'f', 'f', 'g', 'g'}) do\n"
    "  local argument = i % 3 > 0 and i or nil\n"
    "  local result = run(used[name], argument)\n"
    "  if not result then return false end -- an error can interrupt an initialization\n"
    "  if result ~= run(load_library()[name], argument) then return true end\n"
    "end";

static void test_finds_the_state_of_generated_libraries(void **state KW_UNUSED) {
    enum { LIBRARIES = 20000 };
    static const char pattern[] =
        "local a, b, t, M = nil, nil, {{}}, {} local function id(v) return v end local function put(v, w) v.n = w end "
        "redis.register_function('f', function(_, args) local x, y = {}, t; @b return @e end) "
        "redis.register_function('g', function(_, args) local x, y = {}, {}; @b return @e end)";
    unsigned accepted = 0, stateful = 0;
    lua_State *lua = luaL_newstate();
    luaL_openlibs(lua);
    assert_int_equal(luaL_loadstring(lua, runner), 0);
    for (unsigned i = 0; i < LIBRARIES; i++) {
        struct kw_str code = {0};
        generate(&code, pattern, 0);
        struct kw_library_state found = kw_library_state_find((struct kw_arg){code.data, code.len});
        lua_pushvalue(lua, 1);
        lua_pushlstring(lua, code.data, code.len);
        if (lua_pcall(lua, 1, 1, 0) != 0) fail_msg("%s: %s", lua_tostring(lua, -1), code.data);
        bool differs = lua_toboolean(lua, -1);
        if (differs && !found.variable.len) fail_msg("missed in: %s", code.data);
        accepted += !kw_library_state_exists(&found);
        stateful += differs;
        lua_pop(lua, 1);
        kw_str_deinit(&code);
    }
    lua_close(lua);
    assert_in_range(accepted, LIBRARIES / 5, LIBRARIES);
    assert_in_range(stateful, LIBRARIES / 100, LIBRARIES);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_names_the_variable),
        cmocka_unit_test(test_accepts_the_built_in_library),
        cmocka_unit_test(test_handles_a_large_library),
        cmocka_unit_test(test_finds_the_state_of_generated_libraries),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
