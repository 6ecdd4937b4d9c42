/*
 * Checks lua/client_scripts/token.c and lua/rewrite/keyspace_preamble.c against liblua. Used by fuzz_lua.c and by
 * unit/lua/test_keyspace_preamble.c.
 *
 * A text is written again from its tokens, without comments and with the same line breaks. Both must compile to the
 * same bytecode, so the tokenizer has found the same comments as Lua. Each name is then surrounded by spaces, which
 * would change any string that the tokenizer had mistaken for code, and each string by comments, which would change a
 * string whose end it had misplaced. Nothing is executed.
 */
#pragma once

#include <lauxlib.h>
#include <lua.h>
#include <stdint.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/client_scripts/token.h"
#include "lua/rewrite/keyspace_preamble.h"

static int append_bytecode(lua_State *lua, const void *bytes, size_t len, void *out) {
    (void)lua;
    kw_str_append(out, bytes, len);
    return 0;
}

/* Returns false for a syntax error. Appends the bytecode to `out`, which may be NULL. */
static bool compile(const char *text, size_t len, struct kw_str *out) {
    lua_State *lua = luaL_newstate();
    bool compiled = luaL_loadbuffer(lua, text, len, "=script") == 0;
    if (compiled && out) lua_dump(lua, append_bytecode, out);
    lua_close(lua);
    return compiled;
}

/* Returns the length of the delimiter on each side of a string. */
static size_t delimiter_length(const struct kw_lua_token *token) {
    size_t len = 1;
    if (token->data[-1] != '[') return len;
    while (token->data[-1 - (ptrdiff_t)len] == '=') len++;
    return len + 1;
}

/* Returns false if the tokenizer reports that it cannot read the text. */
static bool rewrite(const char *text, size_t len, struct kw_str *out) {
    struct kw_lua_scan scan = {.at = text, .end = text + len};
    const char *copied = text;
    bool in_number = false; /* the tokenizer splits a number such as 1.e+5 */
    for (;;) {
        struct kw_lua_token token = kw_lua_token_next(&scan);
        if (kw_lua_token_is_ambiguous(&token)) return false;
        const char *start = token.data - (token.kind == KW_LUA_STRING ? delimiter_length(&token) : 0);
        for (const char *at = copied; at < start; at++) kw_str_append(out, *at == '\n' || *at == '\r' ? at : " ", 1);
        if (token.kind == KW_LUA_END) return true;
        in_number = token.kind == KW_LUA_NUMBER || (in_number && start == copied && kw_lua_token_is(&token, ".")) ||
                    (in_number && start == copied && token.kind == KW_LUA_NAME && (*start | ' ') == 'e');
        const char *padding = token.kind == KW_LUA_STRING               ? " --[=======[]=======]"
                              : token.kind == KW_LUA_NAME && !in_number ? " "
                                                                        : "";
        kw_str_append_text(out, padding);
        kw_str_append(out, start, (size_t)(scan.at - start));
        kw_str_append_text(out, padding);
        copied = scan.at;
    }
}

static size_t count_line_breaks(const char *text, size_t len) {
    size_t count = 0;
    for (size_t i = 0; i < len; i++) count += text[i] == '\n' || text[i] == '\r';
    return count;
}

/* Checks that neither form of the preamble affects whether a script compiles, or its line numbers. */
static void check_preambles(const char *text, size_t len, const struct kw_namespace *ns, bool compiles) {
    struct kw_script_facts facts;
    struct kw_str forms[2] = {0};
    kw_script_facts_init(&facts, (struct kw_arg){text, len}, false);
    kw_keyspace_preamble_append_for_lua(ns, &facts, (struct kw_arg){text, len}, false, &forms[0]);
    if (!(facts.flags & KW_SCRIPT_COMPUTED_CALLS))
        kw_keyspace_preamble_append_for_module(ns, &facts, (struct kw_arg){text, len}, &forms[1]);
    for (size_t i = 0; i < KW_ARRAY_LEN(forms) && forms[i].len; i++) {
        KW_ASSERT(count_line_breaks(forms[i].data, forms[i].len) == count_line_breaks(text, len));
        /* A long script can be at the limit for local variables. */
        KW_ASSERT(len > 300 || compile(forms[i].data, forms[i].len, NULL) == compiles);
        kw_str_deinit(&forms[i]);
    }
    kw_script_facts_deinit(&facts);
}

/* Aborts on a difference. Returns true if the text is valid Lua. */
static bool check_lua_text(const char *text, size_t len) {
    static struct kw_namespace with_families;
    char why[128];
    if (!with_families.families)
        with_families.families = kw_families_new("a a:{*}:* stream-maxlen 5", why, sizeof(why));
    struct kw_script_facts facts;
    kw_script_facts_init(&facts, (struct kw_arg){text, len}, len % 2);
    kw_script_facts_deinit(&facts);
    if (len == 0 || text[0] == LUA_SIGNATURE[0] || text[0] == '#') return false; /* bytecode, or a shebang */

    struct kw_str expected = {0}, rewritten = {0}, actual = {0};
    bool compiles = compile(text, len, &expected);
    kw_str_append(&rewritten, "", 0);
    if (compiles && rewrite(text, len, &rewritten)) {
        KW_ASSERT(compile(rewritten.data, rewritten.len, &actual));
        KW_ASSERT(actual.len == expected.len && memcmp(actual.data, expected.data, actual.len) == 0);
    }
    if (compiles || len % 16 == 0) check_preambles(text, len, len % 3 ? kw_namespace_get(3) : &with_families, compiles);
    kw_str_deinit(&expected);
    kw_str_deinit(&rewritten);
    kw_str_deinit(&actual);
    return compiles;
}
