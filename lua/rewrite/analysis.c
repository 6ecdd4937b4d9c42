/*
 * See analysis.h. An argument is a declared key when it is KEYS[...], unpack(KEYS), or a variable that is never given
 * anything else. Scopes are not told apart: a name that is something else anywhere is no key everywhere.
 */
#include "lua/rewrite/analysis.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"
#include "lua/rewrite/tokens.h"

/* The work grows with the square of the length. Longer scripts are taken to do anything. */
enum { TOKENS_MAX = 4000 };

struct text {
    struct kw_lua_token *tokens; /* own */
    size_t count;
    bool library;
};

/* Before the first token and behind the last one there is nothing. */
static bool is(const struct text *text, size_t at, const char *word) {
    return at < text->count && kw_lua_is(&text->tokens[at], word);
}

static bool is_kind(const struct text *text, size_t at, enum kw_lua_kind kind) {
    return at < text->count && text->tokens[at].kind == kind;
}

static bool is_keys(const struct text *text, size_t at) {
    return is(text, at, "KEYS") || (text->library && is(text, at, "keys"));
}

/* The comma, or the closing bracket, that ends what begins here. */
static size_t end_of_item(const struct text *text, size_t at) {
    for (int depth = 0; at < text->count; at++) {
        if (is(text, at, "(") || is(text, at, "[") || is(text, at, "{")) depth++;
        if (is(text, at, ")") || is(text, at, "]") || is(text, at, "}")) depth--;
        if (depth < 0 || (depth == 0 && is(text, at, ","))) break;
    }
    return at;
}

/* Whether an expression that has reached `at` ends there. */
static bool ends_expression(const struct text *text, size_t at) {
    if (is_kind(text, at, KW_LUA_SIGN)) return is(text, at, ",") || is(text, at, ")") || is(text, at, ";");
    return !is(text, at, "and") && !is(text, at, "or");
}

/* What stands behind KEYS[...], where that is a whole expression; 0: it is none. */
static size_t behind_key(const struct text *text, size_t at) {
    if (!is_keys(text, at) || !is(text, at + 1, "[")) return 0;
    at = end_of_item(text, at + 2) + 1;
    return ends_expression(text, at) ? at : 0;
}

static bool is_of_keys(const struct text *text, size_t at, const char *function) {
    return is(text, at, function) && is(text, at + 1, "(") && is_keys(text, at + 2) && is(text, at + 3, ")");
}

/* Whether the tokens in this range cannot be part of one list of expressions. */
static bool spans_statements(const struct text *text, size_t at, size_t end) {
    for (; at < end; at++) {
        if (is(text, at, "local") || is(text, at, "return") || is(text, at, "for") || is(text, at, "=")) return true;
    }
    return false;
}

/* Whether the variable gets a value here that may be no key. */
static bool spoils(const struct text *text, size_t at) {
    size_t first = at, last = at;
    while (is(text, first - 1, ",") && is_kind(text, first - 2, KW_LUA_NAME)) first -= 2;
    while (is(text, last + 1, ",") && is_kind(text, last + 2, KW_LUA_NAME)) last += 2;
    size_t nth = (at - first) / 2, value = last + 2;
    if (is(text, last + 1, "in")) {
        return nth != 1 || !is(text, value + 4, "do") ||
               !(is_of_keys(text, value, "ipairs") || is_of_keys(text, value, "pairs"));
    }
    if (is(text, last + 1, "=") && !is(text, value, "=")) {
        if (is_of_keys(text, value, "unpack")) return !ends_expression(text, value + 4) || is(text, value + 4, ",");
        for (; nth > 0; nth--) value = end_of_item(text, value) + 1;
        return !behind_key(text, value) || spans_statements(text, last + 2, value);
    }
    if (!is(text, first - 1, "(")) return false;
    size_t name = first - 2; /* of a function whose parameter it may be */
    while (is(text, name - 1, ".") || is(text, name - 1, ":")) name -= 2;
    return is(text, name, "function") || is(text, name - 1, "function");
}

/* Whether the argument from `at` to `end` is one declared key. */
static bool is_key(const struct text *text, size_t at, size_t end) {
    if (behind_key(text, at) == end) return true;
    if (end != at + 1 || !is_kind(text, at, KW_LUA_NAME)) return false;
    const struct kw_lua_token *name = &text->tokens[at];
    for (size_t i = 0; i < text->count; i++) {
        const struct kw_lua_token *other = &text->tokens[i];
        bool same =
            other->kind == KW_LUA_NAME && other->len == name->len && memcmp(other->data, name->data, name->len) == 0;
        if (same && spoils(text, i)) return false;
    }
    return true;
}

static bool deletes(const struct kw_command *cmd) {
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        if (cmd->key_specs[i].flags & (KW_KEY_DELETE | KW_KEY_RM)) return true;
    }
    return false;
}

static bool covers_database(const struct kw_command *cmd) {
    return cmd->acl_categories & KW_ACL_KEYSPACE;
}

/* Whether the last argument of a call, from `at` to `end`, can be several values: a function call or "...". */
static bool may_expand(const struct text *text, size_t at, size_t end) {
    if (is(text, at, "tostring") || is(text, at, "tonumber") || is(text, at, "cjson") || end == at + 1) return false;
    if (is_kind(text, end - 1, KW_LUA_STRING)) return !is(text, end - 2, ".");
    return is(text, end - 1, ")") || is(text, end - 1, "}") || is(text, end - 1, ".");
}

/* Of one call. `at` is behind the name of its command. */
static unsigned reach_of_call(const struct text *text, const struct kw_command *cmd, size_t at) {
    if (!cmd->container && cmd->key_spec_count == 0) return covers_database(cmd) ? KW_REACH_UNKNOWN : 0;
    if (cmd->container || !cmd->keys_simple) return KW_REACH_UNKNOWN;
    unsigned reach = 0;
    for (int nth = 1; is(text, at, ",") && (cmd->last_key < 0 || nth <= cmd->last_key); nth++) {
        size_t first = at + 1;
        at = end_of_item(text, first);
        bool all = is_of_keys(text, first, "unpack") && at == first + 4;
        if (!all && !is(text, at, ",") && may_expand(text, first, at)) reach |= KW_REACH_UNKNOWN;
        if (nth < cmd->first_key || (nth - cmd->first_key) % cmd->key_step != 0) continue;
        if (!all && !is_key(text, first, at)) reach |= KW_REACH_UNKNOWN;
    }
    return reach;
}

static bool is_list_function(const struct text *text, size_t at) {
    return is(text, at, "unpack") || is(text, at, "ipairs") || is(text, at, "pairs");
}

/* Whether the variable or table element that ends before `at` is a target of an assignment. */
static bool is_assigned(const struct text *text, size_t at) {
    while (is(text, at, ",") && is_kind(text, at + 1, KW_LUA_NAME)) {
        for (at += 2; is(text, at, "[") || is(text, at, ".");) {
            at = is(text, at, ".") ? at + 2 : end_of_item(text, at + 1) + 1;
        }
    }
    return is(text, at, "=") && !is(text, at + 1, "=");
}

/* Returns true where the script may change KEYS, or gets at `redis` in a way that this analysis cannot follow. */
static bool is_opaque(const struct text *text, size_t at) {
    if (is(text, at, "_G") || is(text, at, "loadstring") || is(text, at, "load") || is(text, at, "getfenv") ||
        is(text, at, "setfenv") || kw_lua_is_ambiguous(&text->tokens[at]))
        return true;
    if (is_list_function(text, at) && !is(text, at - 1, "=") && !is(text, at - 1, ".")) {
        bool keeps_meaning = is(text, at + 1, "=") && (is_list_function(text, at + 2) || is(text, at + 2, "table"));
        return is(text, at - 1, "function") || (!is(text, at + 1, "(") && !is(text, at - 1, "or") && !keeps_meaning);
    }
    if (!is_keys(text, at)) return false;
    if (is(text, at - 1, ".") && !is(text, at - 2, ".")) return true;
    if (is(text, at + 1, "[")) return is_assigned(text, end_of_item(text, at + 2) + 1);
    if (is(text, at - 1, "#")) return false;
    bool is_first_argument = is(text, at - 1, "(");
    if (is_first_argument && (is_list_function(text, at - 2) || is(text, at - 2, "concat"))) return false;
    /* Any other use can create an alias or another variable of that name. A library receives and passes on its keys. */
    return !text->library || !is_first_argument || is(text, at - 2, "insert") || is(text, at - 2, "rawset");
}

static unsigned reach_of_text(const struct text *text) {
    unsigned reach = KW_REACH_READ;
    bool deleted = false, jumps = false;
    for (size_t at = 0; at < text->count; at++) {
        jumps |= is(text, at, "do") || is(text, at, "repeat") || is(text, at, "function");
        if (is_opaque(text, at)) return KW_REACH_UNKNOWN;
        if (!is(text, at, "redis") && !is(text, at, "server")) continue;
        if (is(text, at + 1, ".") && !is(text, at + 2, "call") && !is(text, at + 2, "pcall")) continue;
        bool named = is(text, at + 1, ".") && is(text, at + 3, "(") && is_kind(text, at + 4, KW_LUA_STRING) &&
                     end_of_item(text, at + 4) == at + 5;
        const struct kw_command *cmd =
            named ? kw_command_lookup(text->tokens[at + 4].data, text->tokens[at + 4].len) : NULL;
        reach |= cmd ? reach_of_call(text, cmd, at + 5) : KW_REACH_UNKNOWN;
        /* A call among the arguments of this one runs before it. */
        jumps |= is(text, at - 1, ",") || is(text, at - 1, "(");
        if (deleted) reach |= KW_REACH_RETURNS;
        deleted |= cmd && deletes(cmd);
    }
    return deleted && jumps ? reach | KW_REACH_RETURNS : reach;
}

static unsigned reach_of(const char *text, size_t len, bool library) {
    struct kw_lua_scan scan = {text, text + len};
    struct text whole = {kw_calloc(len < TOKENS_MAX ? len + 1 : TOKENS_MAX, sizeof(*whole.tokens)), 0, library};
    struct kw_lua_token token;
    while (whole.count < TOKENS_MAX && (token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        whole.tokens[whole.count++] = token;
    }
    unsigned reach = whole.count < TOKENS_MAX ? reach_of_text(&whole) : KW_REACH_UNKNOWN;
    kw_free(whole.tokens);
    return reach;
}

unsigned kw_script_reach(const char *text, size_t len) {
    return reach_of(text, len, false);
}

unsigned kw_library_reach(const char *text, size_t len) {
    return reach_of(text, len, true);
}

/* `scan` is just after the name `redis`. */
static bool may_call_node_command(struct kw_lua_scan scan) {
    struct kw_lua_token next[5];
    for (size_t i = 0; i < KW_ARRAY_LEN(next); i++) next[i] = kw_lua_next(&scan);
    if (!kw_lua_is(&next[0], ".")) return true;
    if (!kw_lua_is(&next[1], "call") && !kw_lua_is(&next[1], "pcall")) return false;
    bool literal = kw_lua_is(&next[2], "(") && next[3].kind == KW_LUA_STRING &&
                   (kw_lua_is(&next[4], ",") || kw_lua_is(&next[4], ")"));
    const struct kw_command *cmd = literal ? kw_command_lookup(next[3].data, next[3].len) : NULL;
    return !cmd || strncmp(cmd->name, "kw.", 3) == 0 ||
           (!cmd->container && cmd->key_spec_count == 0 && covers_database(cmd));
}

unsigned kw_script_side_effects(const char *text, size_t len) {
    struct kw_lua_scan scan = {text, text + len};
    unsigned effects = 0;
    for (struct kw_lua_token token; (token = kw_lua_next(&scan)).kind != KW_LUA_END;) {
        if (kw_lua_is(&token, "randomseed")) effects |= KW_REACH_SEEDS;
        if ((kw_lua_is(&token, "redis") || kw_lua_is(&token, "server")) && may_call_node_command(scan))
            effects |= KW_REACH_NODE;
    }
    return effects;
}
