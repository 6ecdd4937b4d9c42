/* Converts between Lua values and RESP2 replies, following the rules of Redis 7.0. */
#include <lauxlib.h>
#include <limits.h>
#include <lua.h>
#include <stdlib.h>
#include <string.h>

#include "meta/locks/prefix/state/emulation_internal.h"

enum { DEPTH_MAX = 32 };

/* ---- to Lua ---- */

void kw_emulation_convert_error_to_lua(struct lua_State *lua, const char *text, size_t len) {
    bool coded = len > 0 && text[0] == '-' && memchr(text, ' ', len);
    size_t skip = len > 0 && text[0] == '-';
    lua_createtable(lua, 0, 1);
    lua_pushstring(lua, coded ? "" : "ERR ");
    lua_pushlstring(lua, text + skip, len - skip);
    lua_concat(lua, 2);
    lua_setfield(lua, -2, "err");
}

const char *kw_emulation_convert_reply_to_lua(struct lua_State *lua, const char *at) {
    const char *text = at + 1, *end = strchr(text, '\r');
    size_t len = (size_t)(end - text);
    long number = *at == '*' || *at == '$' ? strtol(text, NULL, 10) : 0;
    luaL_checkstack(lua, 4, "reply is nested too deeply");
    kw_emulation_meter_charge_script(lua, kw_emulation_meter_access_work(lua));
    switch (*at) {
    case '-': kw_emulation_convert_error_to_lua(lua, at, len + 1); break;
    case ':': lua_pushnumber(lua, (lua_Number)strtoll(text, NULL, 10)); break;
    case '+':
        lua_createtable(lua, 0, 1);
        lua_pushlstring(lua, text, len);
        lua_setfield(lua, -2, "ok");
        break;
    case '$':
        if (number < 0) {
            lua_pushboolean(lua, 0);
            break;
        }
        lua_pushlstring(lua, end + 2, (size_t)number);
        return end + 2 + number + 2;
    default:
        lua_createtable(lua, (int)number, 0);
        end += 2;
        for (long i = 1; i <= number; i++) {
            end = kw_emulation_convert_reply_to_lua(lua, end);
            lua_rawseti(lua, -2, (int)i);
        }
        return end;
    }
    return end + 2;
}

/* ---- from Lua ---- */

/* Truncates toward zero. Out-of-range values become LLONG_MIN, as on x86. */
static long long to_integer(double number) {
    return number > -9.2e18 && number < 9.2e18 ? (long long)number : LLONG_MIN;
}

/* Writes a string field of the table as a line of this RESP type. Returns false if there is no such field. */
static bool write_line(lua_State *lua, struct kw_str *out, const char *field, char type) {
    size_t start = out->len;
    lua_pushstring(lua, field);
    lua_rawget(lua, -2);
    if (lua_type(lua, -1) == LUA_TSTRING) {
        kw_str_resp_error(out, "%s", lua_tostring(lua, -1)); /* strips line breaks */
        out->data[start] = type;
    }
    lua_pop(lua, 1);
    return out->len > start;
}

static bool write_value(lua_State *lua, struct kw_str *out, int depth);

/* An array ends at its first nil. */
static bool write_table(lua_State *lua, struct kw_str *out, int depth) {
    int count = 0;
    bool ok = true;
    for (bool more = true; more; count += more) {
        kw_emulation_meter_charge_script(lua, 2 * kw_emulation_meter_access_work(lua));
        lua_rawgeti(lua, -1, count + 1);
        more = !lua_isnil(lua, -1);
        lua_pop(lua, 1);
    }
    kw_str_resp_array(out, (size_t)count);
    for (int i = 1; i <= count && ok; i++) {
        lua_rawgeti(lua, -1, i);
        ok = write_value(lua, out, depth + 1);
        lua_pop(lua, 1);
    }
    return ok;
}

static bool write_value(lua_State *lua, struct kw_str *out, int depth) {
    size_t len;
    const char *text;
    if (depth > DEPTH_MAX || out->len > KW_EMULATION_REPLY_MAX) return false;
    luaL_checkstack(lua, 4, "reply is nested too deeply");
    switch (lua_type(lua, -1)) {
    case LUA_TSTRING:
        text = lua_tolstring(lua, -1, &len);
        kw_str_resp_bulk(out, text, len);
        break;
    case LUA_TNUMBER: kw_str_resp_int(out, to_integer(lua_tonumber(lua, -1))); break;
    case LUA_TBOOLEAN:
        if (lua_toboolean(lua, -1))
            kw_str_resp_int(out, 1);
        else
            kw_str_resp_nil(out);
        break;
    case LUA_TTABLE:
        kw_emulation_meter_charge_script(lua, 2 * kw_emulation_meter_access_work(lua));
        return write_line(lua, out, "err", '-') || write_line(lua, out, "ok", '+') || write_table(lua, out, depth);
    default: kw_str_resp_nil(out); break;
    }
    return out->len <= KW_EMULATION_REPLY_MAX;
}

bool kw_emulation_convert_lua_to_reply(struct lua_State *lua, struct kw_str *out) {
    size_t start = out->len;
    bool ok = write_value(lua, out, 0);
    kw_emulation_script_of(lua)->run->work += out->len - start; /* counts toward the limit of the log entry */
    return ok;
}
