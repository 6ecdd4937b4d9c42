/*
 * The Lua environment of scripts: the redis.* functions, and the standard functions whose results depend only on their
 * arguments. Scripts cannot reach addresses, table iteration order, the environment, or string patterns (whose run time
 * cannot be bounded).
 *
 * Numbers whose conversion to an integer would be platform-dependent in C are rejected.
 */
#include <lauxlib.h>
#include <limits.h>
#include <lua.h>
#include <lualib.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/digest.h"
#include "meta/locks/prefix/state/emulation_internal.h"

enum {
    BYTE_WORK = 4,       /* work units (emulation_meter.c) to process one byte */
    NUMBER_WORK = 1000,  /* to convert a number to text */
    FORMAT_WORK = 20000, /* for one conversion of string.format, which can print 400 digits */
    ERROR_WORK = 1000,   /* to raise and catch an error */
};

/* ---- cost rules ---- */

/* Returns an upper bound on the work units of a call, from its arguments and before it runs. */
typedef double cost_rule(lua_State *lua);

/* For functions whose work is covered by the charge for any call. */
static double cost_constant(lua_State *lua KW_UNUSED) {
    return 0;
}

static double string_length(lua_State *lua, int index) {
    if (lua_type(lua, index) == LUA_TNUMBER) return 32;
    return lua_type(lua, index) == LUA_TSTRING ? (double)lua_objlen(lua, index) : 0;
}

static double table_length(lua_State *lua) {
    return lua_istable(lua, 1) ? (double)lua_objlen(lua, 1) : 0;
}

/* Returns an integer argument, or NaN, which no budget covers, if it does not fit in an int. */
static double int_argument(lua_State *lua, int index, double absent) {
    double number = lua_isnoneornil(lua, index) ? absent : lua_tonumber(lua, index);
    return fabs(number) < INT_MAX ? (double)(int)number : (double)NAN;
}

/* For functions that read each argument once. */
static double cost_bytes(lua_State *lua) {
    double bytes = 0;
    for (int i = lua_gettop(lua); i > 0; i--) bytes += string_length(lua, i);
    return bytes * BYTE_WORK + kw_emulation_meter_access_work(lua);
}

static double cost_format(lua_State *lua) {
    return cost_bytes(lua) + (double)(lua_gettop(lua) - 1) * FORMAT_WORK;
}

static double cost_rep(lua_State *lua) {
    return (string_length(lua, 1) + 4) * BYTE_WORK * int_argument(lua, 2, 0);
}

/* Returns the number of elements between the optional arguments at `index` and `index + 1`. */
static double range_length(lua_State *lua, int index) {
    return int_argument(lua, index + 1, table_length(lua)) - int_argument(lua, index, 1) + 1;
}

static double cost_unpack(lua_State *lua) {
    return range_length(lua, 2) * kw_emulation_meter_access_work(lua);
}

/* Reads the elements to add up their lengths, but only while the total is affordable. */
static double cost_concat(lua_State *lua) {
    double first = int_argument(lua, 3, 1), count = range_length(lua, 3);
    double work = count * (2 * kw_emulation_meter_access_work(lua) + NUMBER_WORK + string_length(lua, 2) * BYTE_WORK);
    if (!lua_istable(lua, 1)) return 0;
    for (int i = 0; work <= KW_EMULATION_WORK_MAX && i < count; i++) {
        lua_rawgeti(lua, 1, (int)(first + i));
        work += string_length(lua, -1) * BYTE_WORK;
        lua_pop(lua, 1);
    }
    return work;
}

/* Moves every index from the position to the end of the table, even if the position is negative. */
static double cost_shift(lua_State *lua) {
    double length = table_length(lua);
    return (length - int_argument(lua, 2, length) + 1) * 2 * kw_emulation_meter_access_work(lua);
}

static double cost_insert(lua_State *lua) {
    return lua_gettop(lua) > 2 ? cost_shift(lua) : 0;
}

/* ---- standard library functions ---- */

/* Scripts can call only the functions in this table, and each one needs a cost rule. */
static const struct builtin {
    const char *library; /* NULL: a global name */
    const char *name;
    double arg_limit; /* exclusive bound on numeric arguments; 0: none */
    cost_rule *cost;
} builtins[] = {
    {NULL, "assert", 0, cost_constant},    {NULL, "error", 1e9, cost_bytes},    {NULL, "ipairs", 0, cost_constant},
    {NULL, "select", 1e9, cost_constant},  {NULL, "tonumber", 0, cost_bytes},   {NULL, "type", 0, cost_constant},
    {NULL, "unpack", 1e9, cost_unpack},    {"math", "abs", 0, cost_bytes},      {"math", "ceil", 0, cost_bytes},
    {"math", "floor", 0, cost_bytes},      {"math", "max", 0, cost_bytes},      {"math", "min", 0, cost_bytes},
    {"string", "byte", 1e9, cost_bytes},   {"string", "char", 1e9, cost_bytes}, {"string", "format", 9e18, cost_format},
    {"string", "len", 0, cost_constant},   {"string", "lower", 0, cost_bytes},  {"string", "rep", 1e9, cost_rep},
    {"string", "reverse", 0, cost_bytes},  {"string", "sub", 1e9, cost_bytes},  {"string", "upper", 0, cost_bytes},
    {"table", "concat", 1e9, cost_concat}, {"table", "insert", 0, cost_insert}, {"table", "remove", 1e9, cost_shift},
};

/* Checks and charges a call. The function runs in this frame, so that its errors report the script's line. */
static int guarded(lua_State *lua) {
    const struct builtin *row = &builtins[lua_tointeger(lua, lua_upvalueindex(2))];
    double bound = row->arg_limit;
    for (int i = 1; bound > 0 && i <= lua_gettop(lua); i++) {
        double number = lua_type(lua, i) == LUA_TNUMBER ? lua_tonumber(lua, i) : 0;
        if (!(number > -bound && number < bound)) return luaL_argerror(lua, i, "number out of range");
    }
    kw_emulation_meter_charge_script(lua, row->cost(lua));
    return lua_tocfunction(lua, lua_upvalueindex(1))(lua);
}

static void open_library(lua_State *lua, lua_CFunction open, const char *name) {
    lua_pushcfunction(lua, open);
    lua_pushstring(lua, name);
    lua_call(lua, 1, 0);
}

/* Copies one standard function into the table on top of the stack. */
static void import_builtin(lua_State *lua, const struct builtin *row) {
    lua_pushvalue(lua, LUA_GLOBALSINDEX);
    if (row->library) lua_getfield(lua, -1, row->library);
    lua_getfield(lua, -1, row->name);
    KW_ASSERT(row->cost);
    if (row->arg_limit > 0 || row->cost != cost_constant) {
        lua_pushinteger(lua, row - builtins);
        lua_pushcclosure(lua, guarded, 2);
    }
    lua_replace(lua, row->library ? -3 : -2);
    if (row->library) lua_pop(lua, 1);
    lua_setfield(lua, -2, row->name);
}

/* Replaces the standard tostring, which reveals addresses. */
static int to_string(lua_State *lua) {
    luaL_checkany(lua, 1);
    kw_emulation_meter_charge_script(lua, NUMBER_WORK);
    const char *text = lua_tostring(lua, 1);
    size_t len = text ? lua_objlen(lua, 1) : 0;
    if (lua_isboolean(lua, 1)) text = lua_toboolean(lua, 1) ? "true" : "false";
    if (!text) text = luaL_typename(lua, 1);
    lua_pushlstring(lua, text, len ? len : strlen(text));
    return 1;
}

/* As in Redis, an error raised as {err = text} is returned as the text. */
static int protected_call(lua_State *lua) {
    luaL_checkany(lua, 1);
    bool ok = lua_pcall(lua, lua_gettop(lua) - 1, LUA_MULTRET, 0) == 0;
    kw_emulation_meter_charge_script(lua, ok ? 0 : ERROR_WORK + kw_emulation_meter_access_work(lua));
    if (!ok && lua_istable(lua, -1)) {
        lua_getfield(lua, -1, "err");
        if (lua_isstring(lua, -1))
            lua_replace(lua, -2);
        else
            lua_pop(lua, 1);
    }
    lua_pushboolean(lua, ok);
    lua_insert(lua, 1);
    return lua_gettop(lua);
}

/* ---- redis.* ---- */

/* Collects a command's arguments, formatting numbers at full precision. Returns NULL for any other nonstring. */
static struct kw_arg *read_args(lua_State *lua, int count) {
    char text[32];
    struct kw_arg *argv = lua_newuserdata(lua, sizeof(*argv) * (size_t)count);
    for (int i = 1; i <= count; i++) {
        if (lua_type(lua, i) == LUA_TNUMBER) {
            kw_emulation_meter_charge_script(lua, NUMBER_WORK + kw_emulation_meter_access_work(lua));
            snprintf(text, sizeof(text), "%.17g", lua_tonumber(lua, i));
            lua_pushstring(lua, text);
            lua_replace(lua, i);
        }
        argv[i - 1].data = lua_tolstring(lua, i, &argv[i - 1].len);
        if (!argv[i - 1].data) return NULL;
    }
    return argv;
}

/* Pushes the reply, which may be an error. */
static int redis_pcall(lua_State *lua) {
    static const char none[] = "Please specify at least one argument for this redis lib call";
    static const char wrong[] = "Lua redis lib command arguments must be strings or integers";
    struct kw_emulation_script *script = kw_emulation_script_of(lua);
    int count = lua_gettop(lua);
    struct kw_arg *argv = count > 0 ? read_args(lua, count) : NULL;
    if (!argv) {
        const char *why = count > 0 ? wrong : none;
        kw_emulation_convert_error_to_lua(lua, why, strlen(why));
        return 1;
    }
    kw_emulation_script_check(lua);
    kw_str_clear(&script->reply);
    kw_emulation_command_execute(script->run, argv, (unsigned)count, &script->reply);
    kw_emulation_script_check(lua);
    kw_emulation_convert_reply_to_lua(lua, script->reply.data);
    return 1;
}

static int redis_call(lua_State *lua) {
    redis_pcall(lua);
    if (!lua_istable(lua, -1)) return 1;
    lua_getfield(lua, -1, "err");
    bool failed = !lua_isnil(lua, -1);
    lua_pop(lua, 1);
    return failed ? lua_error(lua) : 1;
}

static int redis_error_reply(lua_State *lua) {
    static const char wrong[] = "wrong number or type of arguments";
    bool ok = lua_gettop(lua) == 1 && lua_type(lua, 1) == LUA_TSTRING;
    if (ok) {
        bool marked = lua_tostring(lua, 1)[0] == '-';
        lua_pushstring(lua, marked ? "" : "-");
        lua_insert(lua, 1);
        lua_concat(lua, 2);
    }
    kw_emulation_convert_error_to_lua(lua, ok ? lua_tostring(lua, 1) : wrong, ok ? lua_objlen(lua, 1) : strlen(wrong));
    return 1;
}

static int redis_status_reply(lua_State *lua) {
    if (lua_gettop(lua) != 1 || lua_type(lua, 1) != LUA_TSTRING) return redis_error_reply(lua);
    lua_createtable(lua, 0, 1);
    lua_insert(lua, 1);
    lua_setfield(lua, 1, "ok");
    return 1;
}

static int redis_sha1hex(lua_State *lua) {
    char sha1[KW_SHA1_HEX + 1];
    size_t len;
    const char *text = luaL_checklstring(lua, 1, &len);
    kw_emulation_meter_charge_script(lua, NUMBER_WORK + cost_bytes(lua));
    kw_digest_sha1_hex(text, len, sha1);
    lua_pushstring(lua, sha1);
    return 1;
}

static int redis_replicate_commands(lua_State *lua) {
    lua_pushboolean(lua, 1);
    return 1;
}

static const luaL_Reg redis_functions[] = {
    {"call", redis_call},
    {"pcall", redis_pcall},
    {"error_reply", redis_error_reply},
    {"status_reply", redis_status_reply},
    {"sha1hex", redis_sha1hex},
    {"replicate_commands", redis_replicate_commands},
    {NULL, NULL},
};

/* ---- environment tables ---- */

static int on_write(lua_State *lua) {
    return luaL_error(lua, "Attempt to modify a readonly table");
}

static int on_missing(lua_State *lua) {
    const char *name = lua_tostring(lua, 2);
    return luaL_error(lua, "Script attempted to access nonexistent global variable '%s'", name ? name : "?");
}

/* Pops a table and makes the empty table at `proxy` a read-only view of it. */
static void make_read_only(lua_State *lua, int proxy) {
    lua_createtable(lua, 0, 2);
    lua_insert(lua, -2);
    lua_setfield(lua, -2, "__index");
    lua_pushcfunction(lua, on_write);
    lua_setfield(lua, -2, "__newindex");
    lua_setmetatable(lua, proxy);
}

/* Pops a table and adds it to the table at `names` as a read-only library. */
static void add_library(lua_State *lua, int names, const char *name) {
    lua_newtable(lua);
    lua_insert(lua, -2);
    make_read_only(lua, lua_gettop(lua) - 1);
    lua_setfield(lua, names, name);
}

/* Resolves string methods, such as ("x"):rep(3), through the sandboxed string library. */
static void set_methods(lua_State *lua, int names) {
    lua_pushliteral(lua, "");
    lua_createtable(lua, 0, 1);
    lua_getfield(lua, names, "string");
    lua_setfield(lua, -2, "__index");
    lua_setmetatable(lua, -2);
    lua_pop(lua, 1);
}

void kw_emulation_sandbox_push(struct lua_State *lua) {
    static const char *const libraries[] = {"math", "string", "table"};
    open_library(lua, luaopen_base, "");
    open_library(lua, luaopen_math, LUA_MATHLIBNAME);
    open_library(lua, luaopen_string, LUA_STRLIBNAME);
    open_library(lua, luaopen_table, LUA_TABLIBNAME);
    lua_newtable(lua);
    int names = lua_gettop(lua);
    for (size_t lib = 0; lib < KW_ARRAY_LEN(libraries); lib++) {
        lua_newtable(lua);
        for (size_t i = 0; i < KW_ARRAY_LEN(builtins); i++) {
            if (builtins[i].library && strcmp(builtins[i].library, libraries[lib]) == 0)
                import_builtin(lua, &builtins[i]);
        }
        add_library(lua, names, libraries[lib]);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(builtins); i++) {
        if (!builtins[i].library) import_builtin(lua, &builtins[i]);
    }
    lua_newtable(lua);
    luaL_register(lua, NULL, redis_functions);
    add_library(lua, names, "redis");
    lua_pushcfunction(lua, to_string);
    lua_setfield(lua, names, "tostring");
    lua_pushcfunction(lua, protected_call);
    lua_setfield(lua, names, "pcall");
    set_methods(lua, names);
}

void kw_emulation_sandbox_lock(struct lua_State *lua, int env, int names) {
    lua_createtable(lua, 0, 1);
    lua_pushcfunction(lua, on_missing);
    lua_setfield(lua, -2, "__index");
    lua_setmetatable(lua, names);
    lua_pushvalue(lua, names);
    make_read_only(lua, env);
}
