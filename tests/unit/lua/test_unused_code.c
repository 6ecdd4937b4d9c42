/* A function does the same without the unused parts of its library, which liblua decides. */
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "lua/client_scripts/unused_code.h"

/* The result has the line of the function's end, and every effect of the library. */
static const char prologue[] = "local log, called = '' local function note(x) log = log .. tostring(x) return x end "
                               "local a, b, t = note, note, {} redis = {register_function = function(name, callback) "
                               "if type(name) == 'table' then name, callback = name.function_name, name.callback end "
                               "if name == 'f' then called = callback end end} "
                               "local define = redis.register_function ";
static const char epilogue[] = "\nreturn tostring(called and called()) .. log .. debug.getinfo(1).currentline";

/* Any sequence of these is valid. Each part with DEAD must go. */
static const char *const parts[] = {
    "redis.register_function('g', function() return DEAD end)",
    "redis.register_function{function_name = 'g', flags = {'no-writes'}, callback = function() a(DEAD) end}",
    "redis.register_function({callback = function()\r\n repeat until DEAD\n\r end;\nfunction_name = [[g]]});",
    "local function unused() if DEAD then for _ = 1, 2 do end elseif 'end' then --[[ end\n]] unused() end end",
    "local table_unused = {DEAD, {2}, x = 'y', function() note(1) end}",
    "local function_unused = function() return DEAD end",
    "redis.register_function('f', function() return a(1) .. #t end)",
    "redis.register_function('\\102', function() return b(2) end)",
    "redis.register_function('' .. 'f', b)",
    "redis.register_function{function_name = 'g', ['function_name'] = 'f', callback = a}",
    "redis.register_function{function_name = 'g', function_name = 'f', callback = b}",
    "redis.register_function('g', note(3))",
    "redis.register_function('g', note 'x')",
    "local result = redis.register_function('g', a) note(result)",
    "local function a(x) return b(x) .. 'a' end",
    "local b = function(x) return tostring(x) .. 'b' end",
    "local t = {1, 2}",
    "local effect = {note 'y'}",
    "local effect = {unpack{0}, note(0)}",
    "local effect = {} and note(4)",
    "local first, second = {}, note(5)",
    "local first = {}, note(6)",
    "note(7); (note)(8)",
    "local other = {}; (note)(9)",
    "define('g', function() return DEAD end)",
    "define('f', function() return b(10) end)",
    "do redis.register_function('f', a) end",
};

static void run(struct kw_arg code, struct kw_str *result) {
    struct kw_str text = {0};
    kw_str_printf(&text, "%s%.*s%s", prologue, (int)code.len, code.data, epilogue);
    lua_State *lua = luaL_newstate();
    luaL_openlibs(lua);
    assert_int_equal(luaL_loadbuffer(lua, text.data, text.len, "=library"), 0);
    kw_str_append_text(result, lua_pcall(lua, 0, 1, 0) == 0 ? lua_tostring(lua, -1) : "error");
    lua_close(lua);
    kw_str_deinit(&text);
}

static void check(const struct kw_str *code) {
    struct kw_str stripped = {0}, expected = {0}, actual = {0};
    kw_unused_code_strip((struct kw_arg){code->data, code->len}, kw_arg_of("f"), "define", &stripped);
    run((struct kw_arg){code->data, code->len}, &expected);
    run((struct kw_arg){stripped.data, stripped.len}, &actual);
    if (strcmp(actual.data, expected.data) != 0) fail_msg("%s", code->data);
    assert_null(strstr(stripped.data, "DEAD"));
    kw_str_deinit(&stripped);
    kw_str_deinit(&expected);
    kw_str_deinit(&actual);
}

static void test_random_libraries(void **state KW_UNUSED) {
    uint32_t random = 1;
    for (int round = 0; round < 3000; round++) {
        struct kw_str code = {0};
        for (int i = 0; i <= round % 8; i++) {
            random = random * 1664525 + 1013904223;
            kw_str_printf(&code, "%s%s", parts[(random >> 8) % KW_ARRAY_LEN(parts)], random >> 31 ? "\n" : " ");
        }
        check(&code);
        kw_str_deinit(&code);
    }
}

static void test_a_variable_named_like_the_api_keeps_its_calls(void **state KW_UNUSED) {
    struct kw_str code = {0};
    kw_str_append_text(&code, "local redis = {register_function = note} redis.register_function('g', a)");
    check(&code);
    kw_str_deinit(&code);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_random_libraries),
        cmocka_unit_test(test_a_variable_named_like_the_api_keeps_its_calls),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
