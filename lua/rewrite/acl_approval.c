/*
 * A script is approved if the names below appear only in these forms, in which KEY is KEYS[number] or an alias:
 *
 *   redis     redis.call('COMMAND', KEY, ...) or the same with pcall, where each key of the command is a KEY
 *             redis.FIELD, for a field that runs no commands
 *   KEYS      as a KEY in such a call, or in the statement `local ALIAS = KEYS[number]` in the outermost block
 *   an alias  after that statement, as a KEY in such a call
 *
 * The names that acl_shadows.lua hides must not appear at all. The script can therefore neither obtain redis.call as a
 * value, nor assign to, shadow or pass on KEYS or an alias. Fields and variables are not told apart, which only rejects
 * more.
 */
#include "lua/rewrite/acl_approval.h"

#include <string.h>

#include "base/base.h"
#include "cluster/acl/check.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/shebang.h"
#include "lua/rewrite/tokens.h"

enum { ALIASES_MAX = 16, SELECTORS_MAX = 32 };

struct analysis {
    const struct kw_user *user;
    unsigned database;
    struct kw_lua_scan scan;
    struct kw_lua_token aliases[ALIASES_MAX];
    size_t alias_count;
    struct kw_acl_approval approval;
};

static bool take(struct kw_lua_scan *scan, const char *word) {
    struct kw_lua_scan ahead = *scan;
    struct kw_lua_token token = kw_lua_next(&ahead);
    if (!kw_lua_is(&token, word)) return false;
    *scan = ahead;
    return true;
}

static bool is_one_of(const struct kw_lua_token *token, const char *const *words) {
    while (*words && !kw_lua_is(token, *words)) words++;
    return *words != NULL;
}

#define IS_ONE_OF(token, ...) is_one_of(token, (const char *const[]){__VA_ARGS__, NULL})

static bool is_alias(const struct analysis *analysis, const struct kw_lua_token *token) {
    for (size_t i = 0; token->kind == KW_LUA_NAME && i < analysis->alias_count; i++) {
        const struct kw_lua_token *alias = &analysis->aliases[i];
        if (alias->len == token->len && memcmp(alias->data, token->data, token->len) == 0) return true;
    }
    return false;
}

/* Returns true for a token that is allowed only in the forms above, or nowhere. */
static bool is_guarded(const struct analysis *analysis, const struct kw_lua_token *token) {
    /* Other bytes may start a precompiled chunk, or make Lua read the text differently. */
    if (token->kind == KW_LUA_SYMBOL)
        return kw_lua_is_ambiguous(token) || !strchr("+-*/%^#=~<>(){}[];:,.", *token->data);
    return IS_ONE_OF(token, "redis", "KEYS", "server", "_G", "load", "loadstring", "getfenv", "setfenv") ||
           is_alias(analysis, token);
}

/* Consumes KEYS[number]. On failure, the position of `scan` is undefined. */
static bool take_declared_key(struct kw_lua_scan *scan) {
    return take(scan, "KEYS") && take(scan, "[") && kw_lua_next(scan).kind == KW_LUA_NUMBER && take(scan, "]");
}

static bool ends_argument(struct kw_lua_scan scan) {
    return take(&scan, ",") || take(&scan, ")");
}

/* Consumes `, KEY` if that is an entire argument. */
static bool take_key_argument(struct analysis *analysis) {
    struct kw_lua_scan ahead = analysis->scan;
    if (!take(&ahead, ",")) return false;
    struct kw_lua_scan after_name = ahead;
    struct kw_lua_token name = kw_lua_next(&after_name);
    if (is_alias(analysis, &name)) {
        ahead = after_name;
    } else if (!take_declared_key(&ahead)) {
        return false;
    }
    if (!ends_argument(ahead)) return false;
    analysis->scan = ahead;
    return true;
}

/* Consumes `ALIAS = KEYS[number]` after `local`, if that is the entire statement. */
static void take_alias(struct analysis *analysis) {
    struct kw_lua_scan ahead = analysis->scan;
    struct kw_lua_token name = kw_lua_next(&ahead);
    if (name.kind != KW_LUA_NAME || is_guarded(analysis, &name) || analysis->alias_count == ALIASES_MAX) return;
    if (!take(&ahead, "=") || !take_declared_key(&ahead)) return;
    struct kw_lua_scan rest = ahead;
    struct kw_lua_token next = kw_lua_next(&rest);
    if (!kw_lua_is(&next, ";") && (next.kind != KW_LUA_NAME || IS_ONE_OF(&next, "and", "or"))) return;
    analysis->aliases[analysis->alias_count++] = name;
    analysis->scan = ahead;
}

/* Returns true if a command has no keys other than its first `count` arguments. `complete` means that none follow. */
static bool has_keys_within(const struct kw_command *cmd, int count, bool complete) {
    if (cmd->serving->how == KW_SERVE_PUBLISH) return true;
    if (!kw_command_has_keys(cmd)) return cmd->key_spec_count == 0;
    return cmd->keys_simple && cmd->key_spec_count > 0 && (complete || (cmd->last_key > 0 && cmd->last_key <= count));
}

/* Narrows the approval to the selectors that allow the command with any arguments other than its keys. */
static void require_command(struct analysis *analysis, const struct kw_command *cmd) {
    const struct kw_user *user = analysis->user;
    for (size_t i = 0; i < user->selector_count && i < SELECTORS_MAX; i++) {
        const struct kw_selector *selector = &user->selectors[i];
        bool allowed = kw_selector_allows_command(selector, cmd, NULL) &&
                       kw_selector_allows_script_database(selector, analysis->database, cmd) &&
                       !(user->limits_databases && strcmp(cmd->name, "copy") == 0) &&
                       (selector->all_channels || !(cmd->flags & KW_CMD_PUBSUB));
        if (!allowed) analysis->approval.selectors &= ~(UINT32_C(1) << i);
    }
    if (!kw_command_has_keys(cmd)) return;
    bool only_reads = cmd->flags & KW_CMD_READONLY && cmd->origin != KW_COMMAND_LEARNED;
    analysis->approval.access |= only_reads ? KW_ACCESS_READ : KW_ACCESS_BOTH;
    for (unsigned i = 0; i < cmd->key_spec_count; i++)
        analysis->approval.access |= kw_access_from_key_flags(cmd->key_specs[i].flags);
}

/* Consumes what follows `redis`, up to the last KEY of a call. Returns false if it has none of the forms above. */
static bool take_use(struct analysis *analysis) {
    struct kw_lua_scan *scan = &analysis->scan;
    if (!take(scan, ".")) return false;
    struct kw_lua_token field = kw_lua_next(scan);
    if (!IS_ONE_OF(&field, "call", "pcall")) return kw_acl_preamble_is_harmless(&field);
    if (!take(scan, "(")) return false;
    struct kw_lua_token name = kw_lua_next(scan);
    if (name.kind != KW_LUA_STRING || !ends_argument(*scan)) return false;
    const struct kw_command *cmd = kw_command_lookup(name.data, name.len);
    if (!cmd || cmd->container || cmd->origin == KW_COMMAND_OWN) return false;
    int key_count = 0;
    while (take_key_argument(analysis)) key_count++;
    require_command(analysis, cmd);
    return has_keys_within(cmd, key_count, take(scan, ")"));
}

struct kw_acl_approval kw_acl_approve(const struct kw_user *user, unsigned database, const struct kw_arg *script) {
    const struct kw_acl_approval none = {0};
    size_t from = kw_script_skip_shebang(script->data, script->len);
    if (from && !kw_starts_with(script->data, from, "#!lua ") && !kw_starts_with(script->data, from, "#!lua\n"))
        return none; /* another engine's language */
    struct analysis analysis = {
        .user = user, .database = database, .scan = {script->data + from, script->data + script->len}};
    for (size_t i = 0; i < user->selector_count && i < SELECTORS_MAX; i++)
        analysis.approval.selectors |= UINT32_C(1) << i;
    long depth = 0;
    for (struct kw_lua_token token; (token = kw_lua_next(&analysis.scan)).kind != KW_LUA_END;) {
        depth += IS_ONE_OF(&token, "function", "do", "if", "repeat") - IS_ONE_OF(&token, "end", "until");
        if (depth < 0 || (kw_lua_is(&token, "redis") ? !take_use(&analysis) : is_guarded(&analysis, &token)))
            return none;
        if (depth == 0 && kw_lua_is(&token, "local")) take_alias(&analysis);
    }
    return analysis.approval;
}

/* Like the shortcut in acl_preamble.lua, leaves out every name that could belong to another database or to Keyway. */
static bool is_ordinary_name(const struct kw_arg *key) {
    return key->data && key->len > 0 && !kw_starts_with(key->data + 1, key->len - 1, "db") &&
           !kw_starts_with(key->data, key->len, "keyway:");
}

bool kw_acl_approval_covers(struct kw_acl_approval approval, const struct kw_user *user, const struct kw_arg *keys,
                            size_t key_count) {
    for (size_t i = 0; i < user->selector_count && i < SELECTORS_MAX; i++) {
        bool covers = approval.selectors >> i & 1;
        for (size_t k = 0; covers && k < key_count; k++)
            covers =
                is_ordinary_name(&keys[k]) && kw_selector_allows_key(&user->selectors[i], &keys[k], approval.access);
        if (covers) return true;
    }
    return false;
}
