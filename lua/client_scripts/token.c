/* Splits a script's text into tokens, as in section 2.1 of the Lua 5.1 Reference Manual. */
#include "lua/client_scripts/token.h"

#include <ctype.h>
#include <string.h>

static bool is_name_char(char c) {
    return isalnum((unsigned char)c) || c == '_';
}

/* Returns the level (number of '=') of the long bracket that opens at `at`, or -1 if there is none. */
static int level_at(const char *at, const char *end) {
    int level = 0;
    if (at == end || *at != '[') return -1;
    for (at++; at < end && *at == '='; at++) level++;
    return at < end && *at == '[' ? level : -1;
}

/* Consumes the long bracket of this level that opens at scan->at. Returns its contents. */
static struct kw_lua_token take_long(struct kw_lua_scan *scan, int level) {
    KW_ASSERT(level >= 0 && scan->end - scan->at >= level + 2);
    const char *from = scan->at + level + 2;
    for (const char *at = from; at < scan->end; at++) {
        if (*at != ']') continue;
        const char *close = at + 1;
        while (close < scan->end && *close == '=' && close - at <= level) close++;
        if (close - at != level + 1 || close == scan->end || *close != ']') continue;
        scan->at = close + 1;
        return (struct kw_lua_token){KW_LUA_STRING, from, (size_t)(at - from)};
    }
    scan->at = scan->end;
    scan->is_unterminated = true;
    return (struct kw_lua_token){KW_LUA_STRING, from, (size_t)(scan->end - from)};
}

static void skip_comment(struct kw_lua_scan *scan) {
    scan->at += 2;
    int level = level_at(scan->at, scan->end);
    if (level >= 0) {
        take_long(scan, level);
        return;
    }
    while (scan->at < scan->end && *scan->at != '\n' && *scan->at != '\r') scan->at++;
}

static void skip_whitespace(struct kw_lua_scan *scan) {
    while (scan->at < scan->end) {
        if (isspace((unsigned char)*scan->at)) {
            scan->at++;
        } else if (scan->end - scan->at >= 2 && scan->at[0] == '-' && scan->at[1] == '-') {
            skip_comment(scan);
        } else {
            return;
        }
    }
}

static struct kw_lua_token take_string(struct kw_lua_scan *scan) {
    KW_ASSERT(scan->at < scan->end);
    char quote = *scan->at;
    const char *from = ++scan->at;
    while (scan->at < scan->end && *scan->at != quote)
        scan->at += *scan->at == '\\' && scan->end - scan->at > 1 ? 2 : 1;
    KW_ASSERT(scan->at <= scan->end);
    struct kw_lua_token token = {KW_LUA_STRING, from, (size_t)(scan->at - from)};
    scan->is_unterminated = scan->at == scan->end;
    if (!scan->is_unterminated) scan->at++;
    return token;
}

struct kw_lua_token kw_lua_token_next(struct kw_lua_scan *scan) {
    skip_whitespace(scan);
    const char *from = scan->at;
    if (from == scan->end) return (struct kw_lua_token){KW_LUA_END, from, 0};
    if (*from == '"' || *from == '\'') return take_string(scan);
    int level = level_at(from, scan->end);
    if (level >= 0) return take_long(scan, level);
    if (!is_name_char(*from)) {
        scan->at++;
        return (struct kw_lua_token){KW_LUA_SYMBOL, from, 1};
    }
    while (scan->at < scan->end && is_name_char(*scan->at)) scan->at++;
    enum kw_lua_kind kind = isdigit((unsigned char)*from) ? KW_LUA_NUMBER : KW_LUA_NAME;
    return (struct kw_lua_token){kind, from, (size_t)(scan->at - from)};
}

bool kw_lua_token_is(const struct kw_lua_token *token, const char *word) {
    return (token->kind == KW_LUA_NAME || token->kind == KW_LUA_SYMBOL) && token->len == strlen(word) &&
           memcmp(token->data, word, token->len) == 0;
}

bool kw_lua_token_is_one_of(const struct kw_lua_token *token, const char *const *words) {
    while (*words && !kw_lua_token_is(token, *words)) words++;
    return *words != NULL;
}

static const char *skip_number(const char *at, const char *end) {
    while (at < end && (isdigit((unsigned char)*at) || *at == '.')) at++;
    if (end - at > 1 && (*at == 'e' || *at == 'E') && (at[1] == '+' || at[1] == '-')) at += 2;
    while (at < end && (isalnum((unsigned char)*at) || *at == '_')) at++;
    return at;
}

struct kw_lua_token kw_lua_token_next_whole(struct kw_lua_scan *scan) {
    struct kw_lua_token token = kw_lua_token_next(scan);
    const char *at = scan->at, *end = scan->end;
    if (token.kind == KW_LUA_NUMBER || (kw_lua_token_is(&token, ".") && at < end && isdigit((unsigned char)*at))) {
        token.kind = KW_LUA_NUMBER;
        scan->at = skip_number(token.data, end);
    } else if (token.kind == KW_LUA_SYMBOL) {
        bool is_dot = *token.data == '.';
        size_t max_len = is_dot ? 3 : strchr("=~<>", *token.data) ? 2 : 1;
        for (; token.len < max_len && scan->at < end && *scan->at == (is_dot ? '.' : '='); token.len++) scan->at++;
    }
    return token;
}
