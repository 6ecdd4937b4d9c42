/* Strips any text as a function library. If liblua compiles the text, it must compile the result. */
#include <lauxlib.h>
#include <lua.h>
#include <stdint.h>

#include "lua/client_scripts/unused_code.h"

static bool compiles(const char *text, size_t len) {
    lua_State *lua = luaL_newstate();
    bool is_valid = len > 0 && text[0] != LUA_SIGNATURE[0] && luaL_loadbuffer(lua, text, len, "=library") == 0;
    lua_close(lua);
    return is_valid;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_str stripped = {0};
    kw_unused_code_strip((struct kw_arg){(const char *)data, size}, kw_arg_of("f"), "define", &stripped);
    KW_ASSERT(!compiles((const char *)data, size) || compiles(stripped.data, stripped.len));
    kw_str_deinit(&stripped);
    return 0;
}
