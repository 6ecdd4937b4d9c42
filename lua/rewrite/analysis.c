/*
 * Token-based analysis of key use. An argument is a declared key if it is KEYS[...], unpack(KEYS), or a variable that
 * is never assigned anything else. Scopes are ignored: a name that holds a non-key anywhere is never treated as a key.
 */
#include "lua/rewrite/analysis.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"
#include "lua/rewrite/tokens.h"

/* The analysis takes quadratic time, so longer scripts are assumed to do anything. */
enum { TOKENS_MAX = 4000 };

struct text {
    struct kw_lua_token *tokens; /* owned */
    size_t count;
    bool library;
};

/* Returns true if the token at `at` is `word`. Indexes out of range never match. */
static bool is(const struct text *text, size_t at, const char *word) {
    return at < text->count && kw_lua_is(&text->tokens[at], word);
}

static bool is_kind(const struct text *text, size_t at, enum kw_lua_kind kind) {
    return at < text->count && text->tokens[at].kind == kind;
}

static bool is_keys(const struct text *text, size_t at) {
    return is(text, at, "KEYS") || (text->library && is(text, at, "keys"));
}

/* Returns the index of the comma or closing bracket that ends the item at `at`. */
static size_t end_of_item(const struct text *text, size_t at) {
    for (int depth = 0; at < text->count; at++) {
        if (is(text, at, "(") || is(text, at, "[") || is(text, at, "{")) depth++;
        if (is(text, at, ")") || is(text, at, "]") || is(text, at, "}")) depth--;
        if (depth < 0 || (depth == 0 && is(text, at, ","))) break;
    }
    return at;
}

/* Returns true if the token at `at` terminates the current expression. */
static bool ends_expression(const struct text *text, size_t at) {
    if (is_kind(text, at, KW_LUA_SYMBOL)) return is(text, at, ",") || is(text, at, ")") || is(text, at, ";");
    return !is(text, at, "and") && !is(text, at, "or");
}

/* Returns the index after KEYS[...] if that is a complete expression, or 0. */
static size_t skip_key(const struct text *text, size_t at) {
    if (!is_keys(text, at) || !is(text, at + 1, "[")) return 0;
    at = end_of_item(text, at + 2) + 1;
    return ends_expression(text, at) ? at : 0;
}

static bool is_call_on_keys(const struct text *text, size_t at, const char *function) {
    return is(text, at, function) && is(text, at + 1, "(") && is_keys(text, at + 2) && is(text, at + 3, ")");
}

/* Returns true if the tokens in this range cannot belong to one expression list. */
static bool spans_statements(const struct text *text, size_t at, size_t end) {
    for (; at < end; at++) {
        if (is(text, at, "local") || is(text, at, "return") || is(text, at, "for") || is(text, at, "=")) return true;
    }
    return false;
}

/* Returns true if the variable at `at` is bound here to a value that may not be a key. */
static bool taints(const struct text *text, size_t at) {
    size_t first = at, last = at;
    while (is(text, first - 1, ",") && is_kind(text, first - 2, KW_LUA_NAME)) first -= 2;
    while (is(text, last + 1, ",") && is_kind(text, last + 2, KW_LUA_NAME)) last += 2;
    size_t nth = (at - first) / 2, value = last + 2;
    if (is(text, last + 1, "in")) {
        return nth != 1 || !is(text, value + 4, "do") ||
               !(is_call_on_keys(text, value, "ipairs") || is_call_on_keys(text, value, "pairs"));
    }
    if (is(text, last + 1, "=") && !is(text, value, "=")) {
        if (is_call_on_keys(text, value, "unpack"))
            return !ends_expression(text, value + 4) || is(text, value + 4, ",");
        for (; nth > 0; nth--) value = end_of_item(text, value) + 1;
        return !skip_key(text, value) || spans_statements(text, last + 2, value);
    }
    if (!is(text, first - 1, "(")) return false;
    size_t name = first - 2; /* a function name, if this is a parameter list */
    while (is(text, name - 1, ".") || is(text, name - 1, ":")) name -= 2;
    return is(text, name, "function") || is(text, name - 1, "function");
}

/* Returns true if the argument from `at` to `end` is a single declared key. */
static bool is_key(const struct text *text, size_t at, size_t end) {
    if (skip_key(text, at) == end) return true;
    if (end != at + 1 || !is_kind(text, at, KW_LUA_NAME)) return false;
    const struct kw_lua_token *name = &text->tokens[at];
    for (size_t i = 0; i < text->count; i++) {
        const struct kw_lua_token *other = &text->tokens[i];
        bool same =
            other->kind == KW_LUA_NAME && other->len == name->len && memcmp(other->data, name->data, name->len) == 0;
        if (same && taints(text, i)) return false;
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

/* Returns true if a call's last argument, from `at` to `end`, may expand to several values: a call or "...". */
static bool may_expand(const struct text *text, size_t at, size_t end) {
    if (is(text, at, "tostring") || is(text, at, "tonumber") || is(text, at, "cjson") || end == at + 1) return false;
    if (is_kind(text, end - 1, KW_LUA_STRING)) return !is(text, end - 2, ".");
    return is(text, end - 1, ")") || is(text, end - 1, "}") || is(text, end - 1, ".");
}

/* Returns the flags for one call. `at` is the index after the command name. */
static unsigned analyze_call(const struct text *text, const struct kw_command *cmd, size_t at) {
    if (!cmd->container && cmd->key_spec_count == 0) return covers_database(cmd) ? KW_ANALYSIS_UNKNOWN : 0;
    if (cmd->container || !cmd->keys_simple) return KW_ANALYSIS_UNKNOWN;
    unsigned flags = 0;
    for (int nth = 1; is(text, at, ",") && (cmd->last_key < 0 || nth <= cmd->last_key); nth++) {
        size_t first = at + 1;
        at = end_of_item(text, first);
        bool all = is_call_on_keys(text, first, "unpack") && at == first + 4;
        if (!all && !is(text, at, ",") && may_expand(text, first, at)) flags |= KW_ANALYSIS_UNKNOWN;
        if (nth < cmd->first_key || (nth - cmd->first_key) % cmd->key_step != 0) continue;
        if (!all && !is_key(text, first, at)) flags |= KW_ANALYSIS_UNKNOWN;
    }
    return flags;
}

static bool is_list_function(const struct text *text, size_t at) {
    return is(text, at, "unpack") || is(text, at, "ipairs") || is(text, at, "pairs");
}

/* Returns true if the variable or table element that ends before `at` is an assignment target. */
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

static unsigned analyze_tokens(const struct text *text) {
    unsigned flags = KW_ANALYSIS_DONE;
    bool deleted = false, jumps = false;
    for (size_t at = 0; at < text->count; at++) {
        jumps |= is(text, at, "do") || is(text, at, "repeat") || is(text, at, "function");
        if (is_opaque(text, at)) return KW_ANALYSIS_UNKNOWN;
        if (!is(text, at, "redis") && !is(text, at, "server")) continue;
        if (is(text, at + 1, ".") && !is(text, at + 2, "call") && !is(text, at + 2, "pcall")) continue;
        bool named = is(text, at + 1, ".") && is(text, at + 3, "(") && is_kind(text, at + 4, KW_LUA_STRING) &&
                     end_of_item(text, at + 4) == at + 5;
        const struct kw_command *cmd =
            named ? kw_command_lookup(text->tokens[at + 4].data, text->tokens[at + 4].len) : NULL;
        flags |= cmd ? analyze_call(text, cmd, at + 5) : KW_ANALYSIS_UNKNOWN;
        /* A call among the arguments of this one runs before it. */
        jumps |= is(text, at - 1, ",") || is(text, at - 1, "(");
        if (deleted) flags |= KW_ANALYSIS_USE_AFTER_DELETE;
        deleted |= cmd && deletes(cmd);
    }
    return deleted && jumps ? flags | KW_ANALYSIS_USE_AFTER_DELETE : flags;
}

static unsigned analyze(const char *text, size_t len, bool library) {
    struct kw_lua_scan scan = {text, text + len};
    struct text source = {kw_calloc(len < TOKENS_MAX ? len + 1 : TOKENS_MAX, sizeof(*source.tokens)), 0, library};
    struct kw_lua_token token;
    while (source.count < TOKENS_MAX && (token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        source.tokens[source.count++] = token;
    }
    unsigned flags = source.count < TOKENS_MAX ? analyze_tokens(&source) : KW_ANALYSIS_UNKNOWN;
    kw_free(source.tokens);
    return flags;
}

unsigned kw_script_analyze(const char *text, size_t len) {
    return analyze(text, len, false);
}

unsigned kw_script_analyze_library(const char *text, size_t len) {
    return analyze(text, len, true);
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
        if (kw_lua_is(&token, "randomseed")) effects |= KW_ANALYSIS_RANDOMSEED;
        if ((kw_lua_is(&token, "redis") || kw_lua_is(&token, "server")) && may_call_node_command(scan))
            effects |= KW_ANALYSIS_NODE_WIDE;
    }
    return effects;
}
