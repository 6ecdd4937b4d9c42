/*
 * Generates the keyspace preamble. Static analysis decides whether a script needs it, and which sections. The analysis
 * must be sound for every script, so it allows only known-safe patterns and otherwise emits the full preamble. A second
 * pass turns the calls whose keys are evident into direct calls.
 */
#include "lua/rewrite/keyspace_preamble.h"

#include <ctype.h>
#include <string.h>

#include "base/base.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/rewrite/analysis.h"
#include "lua/rewrite/shebang.h"
#include "lua/rewrite/template.h"
#include "lua/rewrite/tokens.h"
#include "lua/scripts/embedded.h"

enum {
    MAX_NAMED_COMMANDS = 64,
    MAX_ARGUMENT_TOKENS = 64, /* keeps the work linear for nested calls */
};

static const char preamble_start[] = KW_SCRIPT_MARKER "]]", preamble_end[] = ";--[[/keyway]]";

/* The text that direct calls insert. Each piece has MARK, which the client's text must not contain. */
#define MARK         "__kw_"
#define MARK_COMMENT "--[[" MARK "]]"
static const char key_start[] = MARK "[(", key_end[] = ")]" MARK_COMMENT;

/* The "#if" sections of scripts/keyspace/. */
#define SECTION_MAP(X)                                                                                                 \
    X(WHOLE, "whole")           /* a database in one slot */                                                           \
    X(SPREAD, "spread")         /* a distributed database */                                                           \
    X(PREFIX, "prefix")         /* either of these */                                                                  \
    X(FAMILIES, "families")     /* database 0 */                                                                       \
    X(LIMITS, "limits")         /* a family has stream-maxlen */                                                       \
    X(SERVED, "served")         /* the script implements a client's command */                                         \
    X(DIRECT, "direct")         /* the script has direct calls */                                                      \
    X(WRAPPER, "wrapper")       /* the script has other calls */                                                       \
    X(CONVERTERS, "converters") /* to_stored() and to_client() are needed */                                           \
    X(API, "api")               /* the script uses more of `redis` than call() */                                      \
    X(SERVER, "server")                                                                                                \
    X(GLOBALS, "globals")                                                                                              \
    X(COMMANDS, "commands")                                                                                            \
    X(OPTIONS, "options")                                                                                              \
    X(DATABASE, "database")                                                                                            \
    X(GLOB, "glob")                                                                                                    \
    X(PUBLISH, "publish")                                                                                              \
    X(SORT, "sort")                                                                                                    \
    X(LOOKUP, "lookup")

#define X(name, text) SECTION_BIT_##name,
enum { SECTION_MAP(X) };
#undef X
#define X(name, text) SECTION_##name = 1 << SECTION_BIT_##name,
enum { SECTION_MAP(X) };
#undef X

enum {
    ANY_COMMAND =
        SECTION_COMMANDS | SECTION_OPTIONS | SECTION_DATABASE | SECTION_PUBLISH | SECTION_SORT | SECTION_LOOKUP
};

struct preamble {
    const struct kw_namespace *ns;
    struct kw_lua_scan body; /* the script after its shebang */
    size_t first_line;       /* the number of the body's first line */
    unsigned sections;
    bool names_publish;
    bool uses_environments;    /* getfenv or setfenv */
    bool forbids_direct;       /* the script may redefine `redis`, or catch an error that has a stored name */
    struct kw_lua_token alias; /* a variable that is redis.call from `alias_end` on; empty if there is none */
    const char *alias_end;
};

/* ---- Commands */

static bool is_named(const struct kw_command *cmd, const char *name) {
    return strcmp(cmd->name, name) == 0;
}

/* Returns the Lua handler for what key specs cannot describe, or NULL. Adds the section that has it to `sections`. */
static const char *handler_of(const struct preamble *preamble, const struct kw_command *cmd, unsigned *sections) {
    bool has_prefix = preamble->sections & SECTION_PREFIX;
    enum kw_name_rule rule = kw_name_rule(cmd);
    if (rule == KW_NAMES_DATABASE || (has_prefix && is_named(cmd, "flushdb"))) {
        *sections |= SECTION_DATABASE;
        return cmd->name;
    }
    switch (rule) {
    case KW_NAMES_SORT: *sections |= SECTION_SORT; return "sort";
    case KW_NAMES_FIRST: return "pop";
    case KW_NAMES_STREAMS: return "streams";
    case KW_NAMES_COPY: return "copy";
    case KW_NAMES_SELECT: return "select";
    case KW_NAMES_UNKNOWN: return cmd->container ? NULL : "rejected";
    default: break;
    }
    if (cmd->extractor == KW_EXTRACT_GEORADIUS) return "radius";
    if (preamble->sections & SECTION_LIMITS && is_named(cmd, "xadd")) return "append";
    if (preamble->sections & SECTION_PUBLISH && is_named(cmd, "publish")) return "publish";
    bool leaves_database = is_named(cmd, "flushall") || is_named(cmd, "move") || is_named(cmd, "swapdb");
    return has_prefix && leaves_database ? "rejected" : NULL;
}

/* Shard channels are routed like keys, but keep their names. */
static bool has_keys(const struct kw_command *cmd) {
    if (cmd->container) return kw_name_rule(cmd) != KW_NAMES_NONE;
    return kw_command_has_keys(cmd) && !(cmd->key_spec_count && cmd->key_specs[0].flags & KW_KEY_NOT_KEY);
}

static bool has_range(const struct kw_command *cmd, int last_key) {
    return cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == last_key && cmd->key_step == 1;
}

/* Appends the key positions (see scripts/keyspace/commands.lua). Returns false if they are incomplete. */
static bool put_positions(const struct kw_command *cmd, struct kw_str *out) {
    if (cmd->keys_simple) {
        kw_str_printf(out, " r%d,%d,%d", cmd->first_key + 1, cmd->last_key + (cmd->last_key >= 0), cmd->key_step);
        return true;
    }
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        const struct kw_key_spec *spec = &cmd->key_specs[i];
        int at = spec->begin_at + 1;
        if (spec->begin != KW_BEGIN_INDEX || spec->flags & (KW_KEY_INCOMPLETE | KW_KEY_NOT_KEY)) return false;
        if (spec->find == KW_FIND_KEYNUM && spec->keynum.step > 0) {
            kw_str_printf(out, " n%d,%d,%d", at + spec->keynum.count_at, at + spec->keynum.first, spec->keynum.step);
        } else if (spec->find == KW_FIND_RANGE && spec->range.limit <= 1 && spec->range.step > 0) {
            kw_str_printf(out, " r%d,%d,%d", at, spec->range.last + (spec->range.last < 0 ? 0 : at), spec->range.step);
        } else {
            return false;
        }
    }
    return cmd->key_spec_count > 0;
}

/* Appends the command's spec as a Lua value. Returns the sections that it needs: 0 for one key or none. */
static unsigned put_spec(const struct preamble *preamble, const struct kw_command *cmd, struct kw_str *out) {
    unsigned sections = SECTION_COMMANDS;
    const char *handler = handler_of(preamble, cmd, &sections);
    if (!handler && (!has_keys(cmd) || has_range(cmd, 1))) {
        kw_str_append_text(out, has_keys(cmd) ? "true" : "false");
        return 0;
    }
    struct kw_str positions = {0};
    kw_str_append(&positions, "", 0);
    bool complete = put_positions(cmd, &positions);
    if (handler) {
        kw_str_printf(out, "'%s%s'", handler, has_keys(cmd) ? positions.data : "");
        sections |= SECTION_OPTIONS;
    } else if (complete && !cmd->container) {
        kw_str_printf(out, "'%s'", has_range(cmd, -1) ? "all" : positions.data);
    } else {
        kw_str_append_text(out, "'ask'");
        sections |= SECTION_LOOKUP;
    }
    kw_str_deinit(&positions);
    return sections;
}

static unsigned sections_of(const struct preamble *preamble, const struct kw_command *cmd) {
    struct kw_str spec = {0};
    unsigned sections = put_spec(preamble, cmd, &spec);
    kw_str_deinit(&spec);
    return sections;
}

/* Returns the command that a string names, or NULL. A string with escape sequences names none. */
static const struct kw_command *command_named(const struct kw_lua_token *token) {
    if (token->kind != KW_LUA_STRING || kw_command_is_hidden(token->data, token->len)) return NULL;
    for (size_t i = 0; i < token->len; i++) {
        if (token->data[i] == '\\' || token->data[i] == '\'') return NULL;
    }
    return kw_command_lookup(token->data, token->len);
}

/* ---- Analysis of the text */

static bool take(struct kw_lua_scan *scan, const char *word) {
    struct kw_lua_scan before = *scan;
    struct kw_lua_token token = kw_lua_next(scan);
    if (kw_lua_is(&token, word)) return true;
    *scan = before;
    return false;
}

static bool is_one_of(const struct kw_lua_token *token, const char *const *candidates) {
    while (*candidates && !kw_lua_is(token, *candidates)) candidates++;
    return *candidates != NULL;
}

#define IS_ONE_OF(token, ...) is_one_of(token, (const char *const[]){__VA_ARGS__, NULL})

static bool ends_argument(struct kw_lua_scan scan) {
    return take(&scan, ",") || take(&scan, ")");
}

static bool is_same_name(const struct kw_lua_token *a, const struct kw_lua_token *b) {
    return a->kind == KW_LUA_NAME && a->len == b->len && memcmp(a->data, b->data, a->len) == 0;
}

/* Returns true if the name after this token is a field. The tokenizer also returns the dots of ".." and "1." singly. */
static bool selects_field(const struct preamble *preamble, const struct kw_lua_token *token) {
    if (!kw_lua_is(token, ".")) return kw_lua_is(token, ":");
    const char *start = preamble->body.at, *word = token->data;
    if (word > start && word[-1] == '.') return false;
    while (word > start && (isalnum((unsigned char)word[-1]) || word[-1] == '_')) word--;
    return !isdigit((unsigned char)*word);
}

/* Consumes `('NAME'` if that is the entire first argument of a call. Returns the command, or NULL. */
static const struct kw_command *take_command(struct kw_lua_scan *scan) {
    if (!take(scan, "(")) return NULL;
    struct kw_lua_token name = kw_lua_next(scan);
    return ends_argument(*scan) ? command_named(&name) : NULL;
}

/* Consumes `, KEYS[1]` if that is an entire argument. A literal may be appended to a name that only has a prefix. */
static bool take_declared_key(const struct preamble *preamble, struct kw_lua_scan *scan) {
    struct kw_lua_scan ahead = *scan;
    if (!take(&ahead, ",") || !take(&ahead, "KEYS") || !take(&ahead, "[")) return false;
    if (kw_lua_next(&ahead).kind != KW_LUA_NUMBER || !take(&ahead, "]")) return false;
    if (preamble->sections & SECTION_PREFIX && take(&ahead, ".")) {
        if (!take(&ahead, ".") || kw_lua_next(&ahead).kind != KW_LUA_STRING) return false;
    }
    if (!ends_argument(ahead)) return false;
    *scan = ahead;
    return true;
}

/* Returns true if a call after this token is probably a statement, whose result is unused. */
static bool ends_statement(const struct kw_lua_token *token) {
    if (token->kind == KW_LUA_SYMBOL) return IS_ONE_OF(token, ";", ")", "]", "}");
    return !IS_ONE_OF(token, "return", "if", "elseif", "while", "until", "and", "or", "not");
}

static bool is_alias(const struct preamble *preamble, const struct kw_lua_token *token) {
    return is_same_name(token, &preamble->alias) && token->data >= preamble->alias_end;
}

/*
 * Consumes an argument, without the comma or parenthesis after it. Returns false unless it is certain to be exactly one
 * value. It must contain neither a function, whose body can have commas, nor a command, which is rewritten by itself.
 */
static bool take_single_value(const struct preamble *preamble, struct kw_lua_scan *scan) {
    struct kw_lua_token last = {KW_LUA_END, scan->at, 0}, before_last = last;
    for (int depth = 0, count = 0; depth > 0 || !ends_argument(*scan); count++) {
        before_last = last;
        last = kw_lua_next(scan);
        depth += IS_ONE_OF(&last, "(", "[", "{") - IS_ONE_OF(&last, ")", "]", "}");
        if (count == MAX_ARGUMENT_TOKENS || depth < 0 || IS_ONE_OF(&last, "function", "redis", "server") ||
            is_alias(preamble, &last))
            return false;
    }
    /* As the last argument, "..." and calls such as f(x), f{x} and f'x' can have any number of values. */
    struct kw_lua_scan ahead = *scan;
    bool is_last = take(&ahead, ")");
    if (last.kind == KW_LUA_STRING) return !is_last || before_last.kind == KW_LUA_END || kw_lua_is(&before_last, ".");
    if (last.kind == KW_LUA_SYMBOL) return kw_lua_is(&last, "]") || (!is_last && kw_lua_is(&last, ")"));
    return last.kind != KW_LUA_END;
}

/* Returns the sections for a call of an unknown command. A node hashes the entire text on each EVAL, so size matters.
 */
static unsigned sections_of_computed(const struct preamble *preamble, const struct kw_lua_token *before,
                                     struct kw_lua_scan scan) {
    enum { PUBLISH_ARGC = 3 }; /* SORT needs more for a pattern or a destination */
    if (!take(&scan, "(")) return ANY_COMMAND;
    unsigned sections = ANY_COMMAND & ~(ends_statement(before) ? SECTION_PUBLISH : 0U);
    for (int argc = 1; argc <= PUBLISH_ARGC && take_single_value(preamble, &scan); argc++) {
        if (!take(&scan, ",")) return sections & ~(SECTION_SORT | (argc < PUBLISH_ARGC ? SECTION_PUBLISH : 0U));
    }
    return sections;
}

/*
 * Selects the sections for a call whose arguments follow, and whose function name comes after `before`. Returns the
 * command if it has one key or none, and otherwise NULL.
 */
static const struct kw_command *analyze_call(struct preamble *preamble, const struct kw_lua_token *before,
                                             struct kw_lua_scan *scan) {
    struct kw_lua_scan arguments = *scan;
    const struct kw_command *cmd = take_command(scan);
    if (cmd && is_named(cmd, "publish") && !ends_statement(before)) preamble->sections |= SECTION_PUBLISH;
    unsigned sections = cmd ? sections_of(preamble, cmd) : sections_of_computed(preamble, before, arguments);
    preamble->sections |= sections;
    return sections ? NULL : cmd;
}

/* Consumes `NAME = redis.call` after `local` if that is the entire statement, and analyzes later uses of NAME. */
static bool take_alias(struct preamble *preamble, struct kw_lua_scan *scan, bool is_outermost) {
    struct kw_lua_scan ahead = *scan;
    struct kw_lua_token alias = kw_lua_next(&ahead);
    if (!take(&ahead, "=") || !take(&ahead, "redis") || !take(&ahead, ".") || !take(&ahead, "call")) return false;
    struct kw_lua_scan rest = ahead;
    struct kw_lua_token token = kw_lua_next(&rest);
    if (!kw_lua_is(&token, ";") && (token.kind != KW_LUA_NAME || IS_ONE_OF(&token, "and", "or"))) return false;
    bool is_constant = is_outermost && alias.kind == KW_LUA_NAME;
    preamble->forbids_direct |= IS_ONE_OF(&alias, "redis", "server");
    for (struct kw_lua_token before = alias; token.kind != KW_LUA_END; before = token, token = kw_lua_next(&rest)) {
        if (!is_same_name(&token, &alias)) continue;
        struct kw_lua_scan arguments = rest, next = rest;
        (void)analyze_call(preamble, &before, &arguments);
        is_constant &= take(&next, "(") && !IS_ONE_OF(&before, "function", "local");
    }
    if (is_constant) {
        preamble->alias = alias;
        preamble->alias_end = ahead.at;
    }
    *scan = ahead;
    return true;
}

/* Analyzes a use of `redis`. Returns true if it is safe without the preamble. Sets `*uses_key` if it passes a key. */
static bool analyze_use(struct preamble *preamble, const struct kw_lua_token *before, struct kw_lua_scan *scan,
                        bool *uses_key) {
    struct kw_lua_scan ahead = *scan;
    bool has_field = take(&ahead, ".");
    struct kw_lua_token field = kw_lua_next(&ahead);
    if (!has_field || !kw_lua_is(&field, "call")) preamble->sections |= SECTION_API;
    if (has_field && field.kind == KW_LUA_NAME && !IS_ONE_OF(&field, "call", "pcall")) return true;
    if (!has_field) preamble->sections |= ANY_COMMAND;
    preamble->forbids_direct |= !has_field || field.kind != KW_LUA_NAME;
    const struct kw_command *cmd = has_field ? analyze_call(preamble, before, &ahead) : NULL;
    if (!cmd || !has_keys(cmd)) return cmd != NULL;
    if (!take_declared_key(preamble, &ahead)) return false;
    *scan = ahead;
    *uses_key = true;
    return !kw_lua_is(&field, "pcall");
}

/*
 * Selects the preamble's sections. Returns true if the script needs no preamble, which is the case if:
 *
 * - It uses KEYS only as the key argument of a named single-key command, so it cannot read, change or shadow KEYS.
 * - It uses `redis` only for such calls, for commands without keys, and for fields that run no commands.
 * - It cannot reach either of them through the table of globals or through code that it compiles.
 * - It cannot catch an error of such a call, because errors can contain the stored name.
 */
static bool analyze(struct preamble *preamble) {
    static const char *const escapes[] = {"_G", "loadstring", "load", "getfenv", "setfenv"};
    bool shadowed[KW_ARRAY_LEN(escapes)] = {false}, plain = true, uses_key = false, catches = false;
    bool has_alias = false; /* only one is followed, to keep the work linear */
    struct kw_lua_scan scan = preamble->body;
    struct kw_lua_token before = {KW_LUA_END, scan.at, 0}, token;
    for (int depth = 0; (token = kw_lua_next(&scan)).kind != KW_LUA_END; before = token) {
        bool is_field = selects_field(preamble, &before);
        if (kw_lua_is_ambiguous(&token)) {
            preamble->sections |= SECTION_GLOBALS | SECTION_SERVER;
            preamble->uses_environments = true;
            break;
        }
        if (token.kind != KW_LUA_NAME || is_field) continue;
        depth += IS_ONE_OF(&token, "function", "do", "if", "repeat") - IS_ONE_OF(&token, "end", "until");
        catches |= IS_ONE_OF(&token, "pcall", "xpcall", "coroutine");
        if (kw_lua_is(&token, "KEYS")) plain = false;
        if (!has_alias && kw_lua_is(&token, "local") && take_alias(preamble, &scan, depth == 0)) {
            has_alias = true;
            token.len = 0; /* the next name does not follow `local` */
        }
        if (kw_lua_is(&token, "server")) preamble->sections |= SECTION_SERVER;
        if (IS_ONE_OF(&token, "redis", "server")) plain &= analyze_use(preamble, &before, &scan, &uses_key);
        for (size_t i = 0; i < KW_ARRAY_LEN(escapes); i++) {
            if (shadowed[i] || !kw_lua_is(&token, escapes[i])) continue;
            /* A declaration without a value in the outermost block always shadows the global, as in acl_shadows.lua. */
            struct kw_lua_scan ahead = scan;
            shadowed[i] = depth == 0 && kw_lua_is(&before, "local") && !take(&ahead, "=") && !take(&ahead, ",");
            if (!shadowed[i]) preamble->sections |= SECTION_GLOBALS;
            preamble->uses_environments |= !shadowed[i] && IS_ONE_OF(&token, "getfenv", "setfenv");
        }
    }
    if (preamble->sections & SECTION_GLOBALS) preamble->sections |= ANY_COMMAND | SECTION_API;
    preamble->forbids_direct |= catches || preamble->sections & SECTION_GLOBALS;
    return plain && !has_alias && !(uses_key && catches) && !(preamble->sections & SECTION_GLOBALS);
}

/* ---- Direct calls */

/* The rewritten body. It has the client's text up to `copied`. */
struct rewrite {
    struct kw_str text;
    const char *copied;
};

static void insert(struct rewrite *rewrite, const char *at, const char *text) {
    kw_str_append(&rewrite->text, rewrite->copied, (size_t)(at - rewrite->copied));
    kw_str_append_text(&rewrite->text, text);
    rewrite->copied = at;
}

/* Returns true for the function name of a direct call in the rewritten body. */
static bool starts_direct_call(const struct preamble *preamble, const struct kw_lua_token *token) {
    return preamble->sections & SECTION_DIRECT && token->kind == KW_LUA_NAME && token->len > strlen(MARK) &&
           kw_starts_with(token->data, token->len, MARK);
}

/* Returns true if the keys among these arguments are evident. Wraps them, unless `rewrite` is NULL. */
static bool wrap_keys(const struct preamble *preamble, struct kw_lua_scan scan, struct rewrite *rewrite) {
    unsigned sections = 0;
    const struct kw_command *cmd = take_command(&scan);
    if (!cmd || handler_of(preamble, cmd, &sections)) return false;
    if (!has_keys(cmd)) return true;
    if (cmd->container || !cmd->keys_simple || cmd->last_key < -1) return false;
    for (int nth = 1; (cmd->last_key < 0 || nth <= cmd->last_key) && take(&scan, ","); nth++) {
        const char *start = scan.at;
        if (!take_single_value(preamble, &scan)) return false;
        if (!rewrite || nth < cmd->first_key || (nth - cmd->first_key) % cmd->key_step != 0) continue;
        insert(rewrite, start, key_start);
        insert(rewrite, scan.at, key_end);
    }
    return true;
}

/* Writes the body with direct calls, and selects the sections for them and for the remaining calls. */
static void rewrite_calls(struct preamble *preamble, struct rewrite *rewrite) {
    struct kw_lua_scan scan = preamble->body;
    struct kw_lua_token before = {KW_LUA_END, scan.at, 0}, token;
    if (preamble->forbids_direct || memmem(scan.at, (size_t)(scan.end - scan.at), MARK, strlen(MARK))) return;
    preamble->sections &= ~(unsigned)SECTION_WRAPPER;
    for (; (token = kw_lua_next(&scan)).kind != KW_LUA_END; before = token) {
        if (token.data == preamble->alias.data) scan.at = preamble->alias_end;
        bool is_call = is_alias(preamble, &token);
        if (!(is_call || IS_ONE_OF(&token, "redis", "server")) || selects_field(preamble, &before)) continue;
        struct kw_lua_scan arguments = scan;
        if (!is_call) {
            (void)take(&arguments, ".");
            struct kw_lua_token field = kw_lua_next(&arguments);
            if (!IS_ONE_OF(&field, "call", "pcall")) continue;
            is_call = kw_lua_is(&token, "redis") && kw_lua_is(&field, "call");
        }
        if (is_call && wrap_keys(preamble, arguments, NULL)) {
            insert(rewrite, token.data, MARK);
            (void)wrap_keys(preamble, arguments, rewrite);
            preamble->sections |= SECTION_DIRECT;
        } else {
            preamble->sections |= SECTION_WRAPPER;
        }
    }
    insert(rewrite, scan.end, "");
    preamble->body = (struct kw_lua_scan){rewrite->text.data, rewrite->text.data + rewrite->text.len};
}

/* Appends a rewritten body without the text that rewrite_calls() inserted. */
static void restore_calls(const char *at, const char *end, struct kw_str *out) {
    const size_t mark_offset = (size_t)(strstr(key_end, MARK) - key_end);
    for (const char *mark; (mark = memmem(at, (size_t)(end - at), MARK, strlen(MARK)));) {
        const char *inserted = kw_starts_with(mark, (size_t)(end - mark), key_start) ? key_start : MARK;
        if ((size_t)(mark - at) >= mark_offset &&
            kw_starts_with(mark - mark_offset, (size_t)(end - mark) + mark_offset, key_end)) {
            mark -= mark_offset;
            inserted = key_end;
        }
        kw_str_append(out, at, (size_t)(mark - at));
        at = mark + strlen(inserted);
    }
    kw_str_append(out, at, (size_t)(end - at));
}

/* ---- Code generation */

/* Appends a table with the specs of the commands that the text names outside of direct calls. Others are looked up. */
static void put_named_specs(struct preamble *preamble, struct kw_str *out) {
    struct kw_lua_scan scan = preamble->body;
    struct kw_lua_token token, seen[MAX_NAMED_COMMANDS];
    size_t count = 0;
    bool is_direct = false; /* the next string is the command of a direct call */
    kw_str_append_text(out, "{");
    while ((token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        const struct kw_command *cmd = is_direct ? NULL : command_named(&token);
        is_direct = starts_direct_call(preamble, &token) || (is_direct && token.kind != KW_LUA_STRING);
        size_t i = 0;
        while (i < count && (seen[i].len != token.len || memcmp(seen[i].data, token.data, token.len) != 0)) i++;
        if (!cmd || i < count) continue;
        if (count == MAX_NAMED_COMMANDS) {
            preamble->sections |= ANY_COMMAND | SECTION_GLOB;
            break;
        }
        seen[count++] = token;
        preamble->names_publish |= is_named(cmd, "publish");
        kw_str_printf(out, "['%.*s']=", (int)token.len, token.data);
        (void)put_spec(preamble, cmd, out);
        kw_str_append_text(out, ",");
    }
    kw_str_append_text(out, "}");
}

/* Appends a string with ";name=spec" for each command that the node's own description does not suffice for. */
static void put_special_specs(const struct preamble *preamble, struct kw_str *out) {
    kw_str_append_text(out, "'");
    for (unsigned id = 0; id < kw_command_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        unsigned sections = 0;
        /* The table has the flags of Redis 7.0. Newer servers let scripts call BLPOP and similar commands. */
        bool is_callable = !(cmd->flags & KW_CMD_NOSCRIPT) || cmd->flags & KW_CMD_BLOCKING;
        if (cmd->parent || !is_callable || !kw_client_user_allows(cmd)) continue;
        if (command_named(&(struct kw_lua_token){KW_LUA_STRING, cmd->name, cmd->name_len}) != cmd) continue;
        const char *handler = handler_of(preamble, cmd, &sections);
        if (!handler && (has_keys(cmd) || cmd->first_key == 0)) continue;
        kw_str_printf(out, ";%s=%s", cmd->name, handler ? handler : "");
        if (has_keys(cmd)) (void)put_positions(cmd, out);
    }
    kw_str_append_text(out, "'");
}

/* Appends a string with the single-key commands. COMMAND INFO would take several times as long as most of them do. */
static void put_common_commands(const struct preamble *preamble, struct kw_str *out) {
    kw_str_append_text(out, "' ");
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (!cmd->parent && has_range(cmd, 1) && has_keys(cmd) && !sections_of(preamble, cmd))
            kw_str_printf(out, "%s ", cmd->name);
    }
    kw_str_append_text(out, "'");
}

/* Appends a table with the line of the first `return redis.call(...)` for each command, and at index 1 for any. */
static void put_return_lines(const struct preamble *preamble, struct kw_str *out) {
    struct kw_lua_scan scan = preamble->body;
    struct kw_lua_token token;
    struct kw_str fields = {0};
    size_t number = preamble->first_line, first = 0;
    const char *counted = scan.at;
    kw_str_append(&fields, "", 0);
    for (size_t count = 0; count < MAX_NAMED_COMMANDS && (token = kw_lua_next(&scan)).kind != KW_LUA_END;) {
        struct kw_lua_scan ahead = scan;
        if (!kw_lua_is(&token, "return")) continue;
        struct kw_lua_token function = kw_lua_next(&ahead);
        if (function.kind != KW_LUA_NAME || starts_direct_call(preamble, &function)) continue;
        bool is_call = take(&ahead, ".") && take(&ahead, "call");
        if (!take(&ahead, "(")) continue;
        struct kw_lua_token name = kw_lua_next(&ahead);
        for (; counted < token.data; counted++) number += *counted == '\n';
        if (!first && is_call) first = number;
        if (!command_named(&name)) continue;
        /* The last duplicate field wins, so prepend each one. */
        struct kw_str longer = {0};
        kw_str_printf(&longer, "['%.*s']='%zu',%s", (int)name.len, name.data, number, fields.data);
        kw_str_deinit(&fields);
        fields = longer;
        count++;
    }
    kw_str_printf(out, "{%s'%zu'}", fields.data, first ? first : preamble->first_line);
    kw_str_deinit(&fields);
}

static bool has_section(void *ctx, struct kw_arg name, size_t round KW_UNUSED) {
    const struct preamble *preamble = ctx;
#define X(name, text) text,
    static const char *const names[] = {SECTION_MAP(X)};
#undef X
    size_t bit = 0;
    while (bit < KW_ARRAY_LEN(names) && !kw_arg_equals(name, names[bit])) bit++;
    KW_ASSERT(bit < KW_ARRAY_LEN(names));
    return preamble->sections >> bit & 1;
}

static void put_value(void *ctx, struct kw_arg name, struct kw_str *out) {
    struct preamble *preamble = ctx;
    if (kw_arg_equals(name, "SPECS")) {
        put_named_specs(preamble, out);
    } else if (kw_arg_equals(name, "SPECIAL_SPECS")) {
        put_special_specs(preamble, out);
    } else if (kw_arg_equals(name, "COMMON_COMMANDS")) {
        put_common_commands(preamble, out);
    } else if (kw_arg_equals(name, "ALIAS")) {
        kw_str_append_text(out, MARK);
        kw_str_append(out, preamble->alias.len ? preamble->alias.data : "", preamble->alias.len);
    } else if (kw_arg_equals(name, "RETURN_LINES")) {
        put_return_lines(preamble, out);
    } else if (kw_arg_equals(name, "FAMILIES")) {
        kw_str_append_text(out, kw_families_lua(preamble->ns->families));
    } else {
        KW_ASSERT(kw_arg_equals(name, "USES_ENVIRONMENTS"));
        kw_str_append_text(out, preamble->uses_environments ? "true" : "false");
    }
}

/* Appends the preamble and the script's body. */
static void put_script(struct preamble *preamble, struct kw_str *out) {
    static const struct kw_lua_template template = {kw_lua_keyspace_preamble, has_section, put_value};
    if (preamble->sections & SECTION_PUBLISH || (preamble->sections & SECTION_DATABASE && preamble->ns->families))
        preamble->sections |= SECTION_GLOB;
    if (preamble->sections & (SECTION_WRAPPER | SECTION_FAMILIES)) preamble->sections |= SECTION_CONVERTERS;
    kw_str_append_text(out, preamble_start);
    if (preamble->sections & SECTION_DIRECT) kw_str_append_text(out, MARK_COMMENT);
    kw_lua_template_expand(&template, preamble, out);
    kw_str_append_text(out, preamble_end);
    kw_str_append(out, preamble->body.at, (size_t)(preamble->body.end - preamble->body.at));
}

static struct preamble preamble_for(const struct kw_namespace *ns, const char *body, size_t len) {
    unsigned sections = SECTION_PREFIX | (ns->spread ? SECTION_SPREAD : SECTION_WHOLE);
    if (ns->families) {
        sections = SECTION_FAMILIES | (kw_families_strictest(ns->families)->stream_maxlen ? SECTION_LIMITS : 0);
    }
    sections |= SECTION_WRAPPER;
    return (struct preamble){.ns = ns, .body = {body, body + len}, .first_line = 1, .sections = sections};
}

enum kw_script_mapping kw_keyspace_preamble_add(const char *text, size_t len, const struct kw_namespace *ns,
                                                struct kw_str *out) {
    size_t from = kw_script_skip_shebang(text, len);
    struct preamble preamble = preamble_for(ns, text + from, len - from);
    if (analyze(&preamble)) return KW_SCRIPT_PLAIN;
    preamble.first_line += from > 0;
    struct rewrite rewrite = {.copied = preamble.body.at};
    rewrite_calls(&preamble, &rewrite);
    kw_str_append(out, text, from);
    put_script(&preamble, out);
    kw_str_deinit(&rewrite.text);
    if (!(preamble.sections & SECTION_PUBLISH)) return KW_SCRIPT_PREAMBLE;
    return preamble.names_publish ? KW_SCRIPT_PUBLISHES : KW_SCRIPT_COMPUTED;
}

void kw_keyspace_preamble_put_sort(const struct kw_namespace *ns, struct kw_str *out) {
    struct preamble preamble = preamble_for(ns, kw_lua_keyspace_sort_command, strlen(kw_lua_keyspace_sort_command));
    preamble.sections |= SECTION_SERVED | SECTION_API | SECTION_COMMANDS | SECTION_OPTIONS | SECTION_SORT;
    put_script(&preamble, out);
}

bool kw_keyspace_preamble_remove(const char *text, size_t len, struct kw_str *out) {
    size_t from = kw_script_skip_shebang(text, len);
    if (!kw_starts_with(text + from, len - from, preamble_start)) return false;
    const char *preamble = text + from + strlen(preamble_start), *end = text + len;
    const char *body = memmem(preamble, (size_t)(end - preamble), preamble_end, strlen(preamble_end));
    if (!body) return false;
    body += strlen(preamble_end);
    kw_str_append(out, text, from);
    if (kw_starts_with(preamble, (size_t)(end - preamble), MARK_COMMENT)) {
        restore_calls(body, end, out);
    } else {
        kw_str_append(out, body, (size_t)(end - body));
    }
    return true;
}

void kw_keyspace_preamble_restore_error(struct kw_str *error) {
    static const char quoted[] = " near '" MARK;
    char *found = memmem(error->data, error->len, quoted, strlen(quoted));
    if (!found) return;
    char *rest = found + strlen(quoted);
    memmove(rest - strlen(MARK), rest, (size_t)(error->data + error->len - rest) + 1);
    error->len -= strlen(MARK);
}
