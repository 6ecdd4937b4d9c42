/* A Lua 5.1 tokenizer that skips comments. It does not check syntax and accepts any bytes. Thread-safe. */
#pragma once

#include "base/base.h"

enum kw_lua_kind { KW_LUA_END, KW_LUA_NAME, KW_LUA_NUMBER, KW_LUA_STRING, KW_LUA_SYMBOL };

struct kw_lua_token {
    enum kw_lua_kind kind;
    const char *data; /* borrowed; strings exclude their quotes; a symbol is one byte */
    size_t len;
};

/* The unread part of the source. Initialize it to the entire text. */
struct kw_lua_scan {
    const char *at, *end;
    bool is_unterminated; /* the text has ended inside a string or a long comment */
};

struct kw_lua_token kw_lua_token_next(struct kw_lua_scan *scan);
/* Likewise, but joins the parts of a number or an operator, which kw_lua_token_next() splits. */
struct kw_lua_token kw_lua_token_next_whole(struct kw_lua_scan *scan);

/* Returns true if the token is this name or symbol. */
bool kw_lua_token_is(const struct kw_lua_token *token, const char *word);
bool kw_lua_token_is_one_of(const struct kw_lua_token *token, const char *const *words); /* NULL ends them */

/*
 * Returns true for a token after which Lua may read the text differently than this tokenizer. That is a NUL byte
 * outside of strings and comments, which Lua takes for a part of a number or an operator. A caller that draws
 * conclusions from the tokens must then assume that the script can do anything.
 */
static inline bool kw_lua_token_is_ambiguous(const struct kw_lua_token *token) {
    return token->kind == KW_LUA_SYMBOL && token->data[0] == '\0';
}
