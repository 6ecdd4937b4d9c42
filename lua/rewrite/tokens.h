/*
 * Cuts a Lua 5.1 text into words, without comments. It judges no syntax: any bytes will do. Any thread.
 *
 * The metadata service prices scripts by their tokens (raft/state/emulation/meter.c), so a change to the result needs a
 * new format level.
 */
#ifndef KW_LUA_REWRITE_TOKENS_H
#define KW_LUA_REWRITE_TOKENS_H

#include <stdbool.h>
#include <stddef.h>

enum kw_lua_kind { KW_LUA_END, KW_LUA_NAME, KW_LUA_NUMBER, KW_LUA_STRING, KW_LUA_SIGN };

struct kw_lua_token {
    enum kw_lua_kind kind;
    const char *data; /* borrowed from the text; a string without its quotes; a sign is one byte */
    size_t len;
};

/* Where the scan stands. At the start: the whole text. */
struct kw_lua_scan {
    const char *at, *end;
};

struct kw_lua_token kw_lua_next(struct kw_lua_scan *scan);

/* Whether the token is this name or sign. */
bool kw_lua_is(const struct kw_lua_token *token, const char *word);

/*
 * Returns true for a token after which Lua may read the text differently than this tokenizer. That is a NUL byte
 * outside of strings and comments, which Lua takes for a part of a number or an operator. A caller that draws
 * conclusions from the tokens must then assume that the script can do anything.
 */
static inline bool kw_lua_is_ambiguous(const struct kw_lua_token *token) {
    return token->kind == KW_LUA_SIGN && token->data[0] == '\0';
}

#endif
