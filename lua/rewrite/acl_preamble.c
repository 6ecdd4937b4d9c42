/* Generates the arguments of acl_preamble.lua, which documents their format, and decodes its errors. */
#include "lua/rewrite/acl_preamble.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/glob.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/shebang.h"
#include "lua/rewrite/tokens.h"
#include "lua/scripts/embedded.h"

enum { ZERO = 'M', NUMBER_MAX = 12 }; /* each number in an entry is encoded as one letter */

/* The fields of `redis` that scripts may use. Fields that newer servers add stay hidden, as they might run commands. */
static const char *const harmless[] = {
    "sha1hex",     "error_reply",    "status_reply",       "setresp",       "set_repl",          "replicate_commands",
    "log",         "debug",          "breakpoint",         "LOG_DEBUG",     "LOG_VERBOSE",       "LOG_NOTICE",
    "LOG_WARNING", "REPL_ALL",       "REPL_AOF",           "REPL_NONE",     "REPL_REPLICA",      "REPL_SLAVE",
    "SERVER_NAME", "VALKEY_VERSION", "VALKEY_VERSION_NUM", "REDIS_VERSION", "REDIS_VERSION_NUM",
};

/* ---- patterns */

/* Returns the length of the leading glob element that matches one character: x, \x, ? or [...]. */
static size_t glob_element_len(const char *glob, size_t len) {
    if (glob[0] != '[') return glob[0] == '\\' && len > 1 ? 2 : 1;
    size_t at = len > 1 && glob[1] == '^' ? 2 : 1;
    while (at < len && glob[at] != ']') {
        at += glob[at] == '\\' && len - at >= 2 ? 2 : len - at >= 3 && glob[at + 1] == '-' ? 3 : 1;
    }
    return at < len ? at + 1 : len;
}

/* Appends a Lua character class. It probes kw_glob_match with every byte, so that both agree on edge cases. */
static void put_class(struct kw_str *out, const char *glob, size_t len) {
    size_t begin = out->len;
    kw_str_append(out, "[", 1);
    for (int byte = 0; byte < 256; byte++) {
        char c = (char)byte;
        if (!kw_glob_match(glob, len, &c, 1, false)) continue;
        kw_str_append(out, "%", byte == 0 || ispunct(byte));
        kw_str_append(out, byte ? &c : "z", 1);
    }
    kw_str_append_text(out, out->len > begin + 1 ? "]" : "^%z%Z]");
}

static void put_lua_pattern(struct kw_str *out, const char *glob, size_t len) {
    struct kw_str pattern = {0};
    kw_str_append_text(&pattern, "^");
    for (size_t at = 0, step; at < len; at += step) {
        step = glob_element_len(glob + at, len - at);
        if (glob[at] == '*' || glob[at] == '?') {
            kw_str_append_text(&pattern, glob[at] == '*' ? ".*" : ".");
        } else {
            put_class(&pattern, glob + at, step);
        }
    }
    kw_str_append_text(&pattern, "$");
    kw_lua_append_string(out, pattern.data, pattern.len);
    kw_str_deinit(&pattern);
}

static void put_patterns(struct kw_str *out, const struct kw_acl_list *patterns, bool all) {
    if (all) kw_str_append_text(out, "3,'',0,");
    for (size_t i = 0; i < patterns->count; i++) {
        const struct kw_acl_item *glob = &patterns->items[i];
        size_t plain = strcspn(glob->text, "*?[\\");
        kw_str_printf(out, "%u,", glob->value);
        if (plain == glob->len || strcmp(glob->text + plain, "*") == 0) {
            kw_lua_append_string(out, glob->text, plain);
            kw_str_printf(out, ",%zu,", plain + (plain == glob->len));
        } else {
            put_lua_pattern(out, glob->text, glob->len);
            kw_str_append_text(out, ",false,");
        }
    }
}

static void put_databases(struct kw_str *out) {
    kw_str_append_text(out, "databases='");
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        const struct kw_namespace *ns = kw_namespace_get(database);
        kw_str_printf(out, "%.*s ", (int)ns->tag_len - 2, ns->tag + 1);
    }
    kw_str_append_text(out, "'");
}

static void put_selector(struct kw_str *out, const struct kw_selector *selector, unsigned database) {
    int all_keys_access = kw_selector_allows_stored_names(selector, database) ? KW_ACCESS_BOTH : 0;
    while (all_keys_access && !kw_selector_allows_key(selector, NULL, (unsigned)all_keys_access)) all_keys_access--;
    kw_str_append_text(out, "{{");
    put_patterns(out, &selector->keys, selector->all_keys);
    put_databases(out);
    kw_str_append_text(out, "},{");
    put_patterns(out, &selector->channels, selector->all_channels);
    kw_str_printf(out, "},%d},", all_keys_access);
}

/* ---- commands */

static void put_unknown_position(struct kw_str *out) {
    kw_str_append_text(out, "*3MMM");
}

static void put_position(struct kw_str *out, char kind, unsigned access, int first, int last, int step) {
    if (abs(first) > NUMBER_MAX || abs(last) > NUMBER_MAX || step < 1 || step > NUMBER_MAX) {
        put_unknown_position(out);
    } else {
        kw_str_printf(out, "%c%u%c%c%c", kind, access, ZERO + first, ZERO + last, ZERO + step);
    }
}

static void put_spec(struct kw_str *out, const struct kw_key_spec *spec) {
    unsigned access = kw_access_from_key_flags(spec->flags);
    bool fixed = spec->begin == KW_BEGIN_INDEX && !(spec->flags & KW_KEY_INCOMPLETE);
    if (spec->flags & KW_KEY_NOT_KEY) return;
    if (fixed && spec->find == KW_FIND_RANGE && spec->range.limit <= 1) {
        put_position(out, 'r', access, spec->begin_at, spec->range.last, spec->range.step);
    } else if (fixed && spec->find == KW_FIND_KEYNUM && spec->keynum.count_at == 0) {
        put_position(out, 'n', access, spec->begin_at, spec->keynum.first, spec->keynum.step);
    } else {
        put_unknown_position(out);
    }
}

static void put_positions(struct kw_str *out, const struct kw_command *cmd) {
    switch (cmd->extractor) {
    case KW_EXTRACT_SET: put_position(out, 's', KW_ACCESS_WRITE, 1, 0, 1); break;
    case KW_EXTRACT_BITFIELD: put_position(out, 'b', KW_ACCESS_READ, 1, 0, 1); break;
    case KW_EXTRACT_XREAD: put_position(out, 'x', KW_ACCESS_READ, 1, 0, 1); break;
    case KW_EXTRACT_GEORADIUS:
    case KW_EXTRACT_SORT:
    case KW_EXTRACT_SORT_RO:
        put_spec(out, &cmd->key_specs[0]);
        put_position(out, cmd->extractor == KW_EXTRACT_GEORADIUS ? 'g' : 'o', KW_ACCESS_WRITE, 2, 0, 1);
        break;
    default:
        for (unsigned i = 0; i < cmd->key_spec_count; i++) put_spec(out, &cmd->key_specs[i]);
        if (cmd->key_spec_count == 0 && kw_command_has_keys(cmd)) put_unknown_position(out);
        if (cmd->serving->how == KW_SERVE_PUBLISH) put_position(out, 'c', 0, 1, 0, 1);
    }
}

/* The destination for command entries: a Lua table, or a string with one entry per line. */
struct entries {
    const struct kw_user *user;
    unsigned database;
    struct kw_str *out;
    bool in_table;
};

static void put_entry(const struct entries *to, const char *name, const struct kw_command *cmd,
                      const struct kw_arg *first, bool has_parts) {
    if (to->in_table) {
        kw_str_append_text(to->out, "[");
        kw_lua_append_string(to->out, name, strlen(name));
        kw_str_append_text(to->out, "]='");
    } else {
        kw_str_printf(to->out, "%s ", name);
    }
    if (has_parts) kw_str_append_text(to->out, "|");
    if (!cmd->container) {
        for (size_t i = 0; i < to->user->selector_count; i++) {
            const struct kw_selector *selector = &to->user->selectors[i];
            bool allowed = kw_selector_allows_command(selector, cmd, first) &&
                           kw_selector_allows_script_database(selector, to->database, cmd);
            kw_str_append_text(to->out, allowed ? "+" : "-");
        }
        put_positions(to->out, cmd);
        if (to->user->limits_databases && strcmp(cmd->name, "copy") == 0) put_position(to->out, 'd', 0, 3, 0, 1);
    }
    kw_str_append_text(to->out, to->in_table ? "'," : "\n");
}

static void put_command(const struct entries *to, const struct kw_command *cmd) {
    bool has_parts = cmd->container;
    if (cmd->origin == KW_COMMAND_OWN) return;
    for (size_t i = 0; i < to->user->selector_count; i++) {
        const struct kw_selector *selector = &to->user->selectors[i];
        for (size_t r = 0; r < selector->rules.count; r++) {
            struct kw_arg first = kw_selector_first_argument(selector, &selector->rules.items[r], cmd);
            if (first.data) put_entry(to, selector->rules.items[r].text, cmd, &first, false);
            has_parts |= first.data != NULL;
        }
    }
    put_entry(to, cmd->name, cmd, NULL, has_parts);
}

static const struct kw_command *command_in(const struct kw_lua_token *token) {
    return token->kind == KW_LUA_STRING ? kw_command_lookup(token->data, token->len) : NULL;
}

/* Returns true if this use of `redis` calls no command, or one whose full name is a literal. */
static bool is_plain_use(struct kw_lua_scan scan) {
    struct kw_lua_token next[5];
    for (size_t i = 0; i < KW_ARRAY_LEN(next); i++) next[i] = kw_lua_next(&scan);
    if (!kw_lua_is(&next[0], ".")) return false;
    if (!kw_lua_is(&next[1], "call") && !kw_lua_is(&next[1], "pcall")) return !kw_lua_is(&next[1], "acl_check_cmd");
    const struct kw_command *cmd = kw_lua_is(&next[2], "(") ? command_in(&next[3]) : NULL;
    return cmd && !cmd->container && (kw_lua_is(&next[4], ",") || kw_lua_is(&next[4], ")"));
}

/* Appends entries for the commands in the script's literals, and for all others if it may call them dynamically. */
static void put_commands(struct kw_str *out, const struct kw_user *user, unsigned database, const struct kw_arg *body) {
    struct kw_lua_scan scan = {body->data, body->data + body->len};
    struct kw_str lines = {0};
    unsigned count = kw_command_count();
    bool plain = true, *named = kw_calloc(count, sizeof(*named));
    for (struct kw_lua_token token; (token = kw_lua_next(&scan)).kind != KW_LUA_END;) {
        const struct kw_command *cmd = command_in(&token);
        if (cmd && cmd->id < count) named[cmd->id] = true;
        if (kw_lua_is(&token, "redis") || kw_lua_is(&token, "server")) plain &= is_plain_use(scan);
    }
    kw_str_append_text(&lines, "\n");
    kw_str_append_text(out, "{");
    for (unsigned id = 0; id < count; id++) {
        struct entries to = {user, database, named[id] ? out : &lines, named[id]};
        if (named[id] || !plain) put_command(&to, kw_command_by_id(id));
    }
    kw_str_append_text(out, "},");
    kw_lua_append_string(out, lines.data, lines.len);
    kw_str_deinit(&lines);
    kw_free(named);
}

/* ---- the preamble */

void kw_acl_preamble_add(const struct kw_user *user, unsigned database, const struct kw_arg *script,
                         struct kw_str *out) {
    size_t from = kw_script_skip_shebang(script->data, script->len);
    struct kw_arg body = {script->data + from, script->len - from};
    kw_str_append(out, script->data, from);
    if (body.len == 0) return;
    const char *rest = kw_lua_append_until(out, kw_lua_acl_preamble, "PROXY_HARMLESS_FIELDS");
    for (size_t i = 0; i < KW_ARRAY_LEN(harmless); i++) {
        const char *name = harmless[i];
        if (memmem(body.data, body.len, name, strlen(name))) kw_str_printf(out, "%s=redis.%s,", name, name);
    }
    rest = kw_lua_append_until(out, rest, "PROXY_SELECTORS");
    for (size_t i = 0; i < user->selector_count; i++) put_selector(out, &user->selectors[i], database);
    rest = kw_lua_append_until(out, rest, "PROXY_ENTRIES");
    put_commands(out, user, database, &body);
    kw_str_printf(out, "%s %s", rest, kw_lua_acl_shadows);
    kw_str_append(out, body.data, body.len);
}

static const char node_guard_end[] = " --[[end of node guard]];";

void kw_node_guard_add(const struct kw_arg *script, struct kw_str *out) {
    size_t body = kw_script_skip_shebang(script->data, script->len);
    kw_str_append(out, script->data, body);
    if (body < script->len) kw_str_printf(out, "%s%s", kw_lua_node_guard, node_guard_end);
    kw_str_append(out, script->data + body, script->len - body);
}

struct kw_arg kw_acl_preamble_skip(const struct kw_arg *text) {
    static const char *const ends[] = {kw_lua_acl_shadows, node_guard_end};
    size_t from = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(ends) && from == 0; i++) {
        const char *found = memmem(text->data, text->len, ends[i], strlen(ends[i]));
        if (found) from = (size_t)(found - text->data) + strlen(ends[i]);
    }
    return (struct kw_arg){text->data + from, text->len - from};
}

/* ---- denial errors */

static const char error_prefix[] = "-ERR The user executing the script can't ", denial_marker[] = " (denied: ";

bool kw_acl_preamble_is_error(const char *error, size_t len) {
    return len >= sizeof(error_prefix) && memcmp(error, error_prefix, sizeof(error_prefix) - 1) == 0 &&
           memmem(error, len, denial_marker, sizeof(denial_marker) - 1);
}

enum kw_denial kw_acl_preamble_take_denial(char *error, size_t *len, struct kw_str *object) {
    char *end = error + *len, *from = kw_acl_preamble_is_error(error, *len)
                                          ? memmem(error, *len, denial_marker, sizeof(denial_marker) - 1)
                                          : NULL;
    char *to = from ? memchr(from, ')', (size_t)(end - from)) : NULL;
    if (!to) return KW_DENIED_NOTHING;
    char verb = error[sizeof(error_prefix) - 1]; /* run, access, publish */
    for (const char *at = from + sizeof(denial_marker) - 1; at + 1 < to; at += 2) {
        char byte = (char)strtoul((char[]){at[0], at[1], '\0'}, NULL, 16);
        kw_str_append(object, &byte, 1);
    }
    memmove(from, to + 1, (size_t)(end - to) - 1);
    *len -= (size_t)(to - from) + 1;
    return verb == 'r' ? KW_DENIED_COMMAND : verb == 'a' ? KW_DENIED_KEY : KW_DENIED_CHANNEL;
}
