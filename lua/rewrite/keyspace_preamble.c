/* Fills in lua/scripts/keyspace/. A node hashes the whole text on each EVAL, so a script gets only what it can need. */
#include "lua/rewrite/keyspace_preamble.h"

#include <string.h>

#include "base/database_tags.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/client_scripts/shebang.h"
#include "lua/scripts/embedded.h"

/* The "#if" sections of scripts/keyspace/. */
#define SECTION_MAP(X)                                                                                                 \
    X(WHOLE, "whole")       /* a database in one slot */                                                               \
    X(SPREAD, "spread")     /* a distributed database */                                                               \
    X(PREFIX, "prefix")     /* either of these */                                                                      \
    X(FAMILIES, "families") /* database 0 */                                                                           \
    X(LIMITS, "limits")     /* a family has stream-maxlen */                                                           \
    X(SERVED, "served")     /* the script implements a client's command */                                             \
    X(API, "api")           /* the script uses more of `redis` than call() */                                          \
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

enum { ANY_COMMAND = SECTION_COMMANDS | SECTION_OPTIONS | SECTION_DATABASE | SECTION_SORT | SECTION_LOOKUP };

struct preamble {
    const struct kw_namespace *ns;
    const struct kw_script_facts *facts;
    size_t first_line; /* the number of the line after the shebang */
    unsigned sections;
};

/* ---- Commands */

static bool is_named(const struct kw_command *cmd, const char *name) {
    return strcmp(cmd->name, name) == 0;
}

/* Returns true if a name that escapes translation still reaches the right key. */
static bool module_renames(const struct preamble *preamble) {
    return kw_families_effect(preamble->ns->families) != KW_EFFECT_ANY;
}

/* Returns the Lua handler for what key specs cannot describe, or NULL. Adds the section that has it to `sections`. */
static const char *handler_of(const struct preamble *preamble, const struct kw_command *cmd, unsigned *sections) {
    bool has_prefix = preamble->sections & SECTION_PREFIX;
    enum kw_name_rule rule = kw_name_rule(cmd);
    if (rule == KW_NAMES_DATABASE || (has_prefix && is_named(cmd, "flushdb"))) {
        *sections |= SECTION_DATABASE;
        return cmd->name;
    }
    /* These then run as they would without families. */
    if ((rule == KW_NAMES_SORT || rule == KW_NAMES_UNKNOWN) && module_renames(preamble)) return NULL;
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
    return kw_command_keys_possible(cmd) && !(cmd->key_spec_count && cmd->key_specs[0].flags & KW_KEY_NOT_KEY);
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

/* ---- Code generation */

/* Appends a table with the specs of the script's literals. Other commands are looked up. */
static void put_named_specs(const struct preamble *preamble, struct kw_str *out) {
    kw_str_append_text(out, "{");
    for (size_t i = 0; i < preamble->facts->literal_count; i++) {
        const struct kw_script_literal *literal = &preamble->facts->literals[i];
        kw_str_append_text(out, "[");
        kw_lua_append_string(out, literal->text.data, literal->text.len);
        kw_str_append_text(out, "]=");
        (void)put_spec(preamble, literal->cmd, out);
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
        if (strpbrk(cmd->name, "\\'")) continue;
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
    const struct kw_script_facts *facts = preamble->facts;
    size_t first_line = 0;
    uint64_t listed = 0;
    kw_str_append_text(out, "{");
    for (size_t i = 0; i < facts->call_count; i++) {
        const struct kw_script_call *call = &facts->calls[i];
        if (!call->is_returned) continue;
        if (!first_line) first_line = call->line;
        for (uint64_t rest = call->literals & ~listed; rest; rest &= rest - 1) {
            struct kw_arg name = facts->literals[__builtin_ctzll(rest)].text;
            kw_str_append_text(out, "[");
            kw_lua_append_string(out, name.data, name.len);
            kw_str_printf(out, "]='%u',", call->line);
        }
        listed |= call->literals;
    }
    kw_str_printf(out, "'%zu'}", first_line ? first_line : preamble->first_line);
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
    } else if (kw_arg_equals(name, "RULE")) {
        struct kw_arg rule = kw_families_rule(preamble->ns->families);
        kw_lua_append_string(out, rule.data, rule.len);
    } else if (kw_arg_equals(name, "RETURN_LINES")) {
        put_return_lines(preamble, out);
    } else if (kw_arg_equals(name, "DATABASE_TAGS")) {
#define X(database, tag, slot) tag " "
        kw_str_append_text(out, "' " KW_DATABASE_TAGS(X) "'");
#undef X
    } else if (kw_arg_equals(name, "FAMILIES")) {
        kw_str_append_text(out, kw_families_lua(preamble->ns->families));
    } else {
        KW_ASSERT(kw_arg_equals(name, "REJECTS_ENVIRONMENTS"));
        bool rejects = preamble->facts->flags & KW_SCRIPT_ENVIRONMENTS && !module_renames(preamble);
        kw_str_append_text(out, rejects ? "true" : "false");
    }
}

static struct preamble preamble_for(const struct kw_namespace *ns, bool counts_subscribers) {
    unsigned sections = SECTION_PREFIX | (ns->spread ? SECTION_SPREAD : SECTION_WHOLE);
    if (ns->families)
        sections = SECTION_FAMILIES | (kw_families_strictest(ns->families)->stream_maxlen ? SECTION_LIMITS : 0);
    return (struct preamble){
        .ns = ns, .first_line = 1, .sections = sections | (counts_subscribers ? SECTION_PUBLISH : 0)};
}

bool kw_keyspace_preamble_needs_handler(const struct kw_namespace *ns, const struct kw_command *cmd,
                                        bool counts_subscribers) {
    struct preamble preamble = preamble_for(ns, counts_subscribers);
    return handler_of(&preamble, cmd, &preamble.sections) || (!has_keys(cmd) && cmd->first_key > 0);
}

static void put_preamble(struct preamble *preamble, const char *text, struct kw_str *out) {
    if (preamble->sections & SECTION_PUBLISH || (preamble->sections & SECTION_DATABASE && preamble->ns->families))
        preamble->sections |= SECTION_GLOB;
    kw_lua_embedded_expand(&(struct kw_lua_template){text, has_section, put_value}, preamble, out);
    kw_str_append_text(out, ";");
}

void kw_keyspace_preamble_append_for_lua(const struct kw_namespace *ns, const struct kw_script_facts *facts,
                                         struct kw_arg text, bool is_wrapped, struct kw_str *out) {
    struct preamble preamble = preamble_for(ns, facts->flags & KW_SCRIPT_COUNTS_SUBSCRIBERS);
    size_t from = kw_shebang_skip(text.data, text.len);
    preamble.facts = facts;
    preamble.first_line += from > 0;
    for (uint64_t rest = facts->called; rest; rest &= rest - 1)
        preamble.sections |= sections_of(&preamble, facts->literals[__builtin_ctzll(rest)].cmd);
    if (facts->flags & KW_SCRIPT_COMPUTED_CALLS) preamble.sections |= ANY_COMMAND;
    if (facts->flags & KW_SCRIPT_API || is_wrapped) preamble.sections |= SECTION_API;
    if (facts->flags & KW_SCRIPT_SERVER) preamble.sections |= SECTION_SERVER;
    if (facts->flags & KW_SCRIPT_GLOBALS) preamble.sections |= SECTION_GLOBALS;
    kw_str_append(out, text.data, from);
    put_preamble(&preamble, kw_lua_keyspace_preamble, out);
    kw_str_append(out, text.data + from, text.len - from);
}

void kw_keyspace_preamble_append_for_module(const struct kw_namespace *ns, const struct kw_script_facts *facts,
                                            struct kw_arg text, struct kw_str *out) {
    struct preamble preamble = preamble_for(ns, false);
    size_t from = kw_shebang_skip(text.data, text.len);
    KW_ASSERT(!(facts->flags & (KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS)));
    kw_str_append(out, text.data, from);
    put_preamble(&preamble, kw_lua_keyspace_module, out);
    for (size_t i = 0; i < facts->call_count; from = facts->calls[i++].offset) {
        kw_str_append(out, text.data + from, facts->calls[i].offset - from);
        kw_str_append_text(out, KW_SCRIPT_KEYSPACE_VARIABLE ",");
    }
    kw_str_append(out, text.data + from, text.len - from);
}

void kw_keyspace_preamble_append_sort(const struct kw_namespace *ns, struct kw_str *out) {
    struct kw_script_literal literals[] = {{kw_arg_of("sort"), kw_command_lookup("sort", 4)},
                                           {kw_arg_of("sort_ro"), kw_command_lookup("sort_ro", 7)}};
    struct preamble preamble = preamble_for(ns, false);
    preamble.facts = &(struct kw_script_facts){.literals = literals, .literal_count = KW_ARRAY_LEN(literals)};
    preamble.sections |= SECTION_SERVED | SECTION_API | SECTION_COMMANDS | SECTION_OPTIONS | SECTION_SORT;
    kw_str_append_text(out, KW_DB_SCRIPT_MARK);
    put_preamble(&preamble, kw_lua_keyspace_preamble, out);
    kw_str_append_text(out, kw_lua_keyspace_sort_command);
}
