/* Fills in acl_preamble.lua and acl_checker.lua, which document the formats of their values, and decodes their errors.
 */
#include "lua/rewrite/acl_preamble.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/scripts/embedded.h"

enum { ZERO = 'M', NUMBER_MAX = 12 }; /* each number in an entry is encoded as one letter */
enum { POSITION_LEN = 5 };

/* The shortcut compares one item after another, so it covers only this many. The checker handles the rest. */
enum { COMMANDS_MAX = 32, PATTERNS_MAX = 32, RULES_MAX = 8 };

/* The calls that acl_preamble.lua allows without the checker. */
struct shortcut {
    struct shortcut_command {
        struct kw_arg name; /* as the script spells it */
        size_t rule;        /* 0 without a key or channel; otherwise 1 + an index into `rules` */
        bool variadic;      /* more keys can follow the first */
    } commands[COMMANDS_MAX];
    const struct kw_acl_item *patterns[PATTERNS_MAX]; /* borrowed from the user */
    uint32_t rules[RULES_MAX];                        /* each is a set of indexes into `patterns` */
    size_t command_count, pattern_count, rule_count;
};

struct preamble {
    const struct kw_user *user;
    unsigned database;
    struct kw_arg body; /* the script after its shebang */
    const struct kw_script_facts *facts;
    struct kw_str entries, other_entries; /* owned */
    bool dynamic;                         /* the script may call commands that it does not name */
    bool has_subcommands;                 /* an entry starts with "|" */
    bool reserved;                        /* a key pattern may match the names that no user can access */
    bool kinds[128];                      /* the kinds of positions in the entries */
    struct shortcut shortcut;
    size_t function, command, pattern, rule; /* the current items of the template's loops */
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

/* Returns the selector's key or channel patterns, with "*" for allkeys and allchannels. */
static const struct kw_acl_list *patterns_of(const struct kw_selector *selector, bool channels) {
    static char star[] = "*";
    static struct kw_acl_item any_name = {star, 1, KW_ACCESS_BOTH};
    static const struct kw_acl_list all = {&any_name, 1};
    if (channels) return selector->all_channels ? &all : &selector->channels;
    return selector->all_keys ? &all : &selector->keys;
}

/* Returns the number of bytes before the first special character. */
static size_t literal_len(const struct kw_acl_item *glob) {
    return strcspn(glob->text, "*?[\\");
}

static bool is_exact(const struct kw_acl_item *glob) {
    return literal_len(glob) == glob->len;
}

static bool is_prefix(const struct kw_acl_item *glob) {
    return strcmp(glob->text + literal_len(glob), "*") == 0;
}

/* Appends an exact name, a prefix or a Lua pattern. */
static void put_pattern(struct kw_str *out, const struct kw_acl_item *glob) {
    if (is_exact(glob) || is_prefix(glob)) {
        kw_lua_append_string(out, glob->text, literal_len(glob));
    } else {
        put_lua_pattern(out, glob->text, glob->len);
    }
}

static void put_patterns(struct kw_str *out, const struct kw_acl_list *patterns) {
    for (size_t i = 0; i < patterns->count; i++) {
        const struct kw_acl_item *glob = &patterns->items[i];
        kw_str_printf(out, "%u,", glob->value);
        put_pattern(out, glob);
        if (is_exact(glob) || is_prefix(glob)) {
            kw_str_printf(out, ",%zu,", literal_len(glob) + is_exact(glob));
        } else {
            kw_str_append_text(out, ",false,");
        }
    }
}

/* Returns true if a key pattern may match a stored name of a numbered database, or one of Keyway's own keys. */
static bool may_match_reserved(const struct kw_user *user) {
    static const char *const starts[] = {"{db", "<db", "keyway:"};
    for (size_t i = 0; i < user->selector_count; i++) {
        const struct kw_acl_list *patterns = patterns_of(&user->selectors[i], false);
        for (size_t p = 0; p < patterns->count; p++) {
            const struct kw_acl_item *glob = &patterns->items[p];
            for (size_t s = 0; s < KW_ARRAY_LEN(starts); s++) {
                if (memcmp(glob->text, starts[s], strnlen(starts[s], literal_len(glob))) == 0) return true;
            }
        }
    }
    return false;
}

static void put_databases(struct kw_str *out) {
    kw_str_append_text(out, "databases='");
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        const struct kw_namespace *ns = kw_namespace_get(database);
        kw_str_printf(out, "%.*s ", (int)ns->tag_len - 2, ns->tag + 1);
    }
    kw_str_append_text(out, "'");
}

static void put_selector(struct kw_str *out, const struct preamble *preamble, const struct kw_selector *selector) {
    int all_keys_access = kw_acl_check_allows_stored_names(selector, preamble->database) ? KW_ACCESS_BOTH : 0;
    while (all_keys_access && !kw_selector_allows_key(selector, NULL, (unsigned)all_keys_access)) all_keys_access--;
    kw_str_append_text(out, "{{");
    put_patterns(out, patterns_of(selector, false));
    if (preamble->reserved) put_databases(out);
    kw_str_append_text(out, "},{");
    put_patterns(out, patterns_of(selector, true));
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
    unsigned access = kw_acl_check_required_access(spec->flags);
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

static void put_positions(struct kw_str *out, const struct kw_user *user, const struct kw_command *cmd) {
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
        if (cmd->key_spec_count == 0 && kw_command_keys_possible(cmd)) put_unknown_position(out);
        if (cmd->serving->how == KW_SERVE_PUBLISH) put_position(out, 'c', 0, 1, 0, 1);
    }
    if (user->limits_databases && strcmp(cmd->name, "copy") == 0) put_position(out, 'd', 0, 3, 0, 1);
}

static bool allows_command(const struct preamble *preamble, const struct kw_selector *selector,
                           const struct kw_command *cmd, const struct kw_arg *first) {
    return kw_selector_allows_command(selector, cmd, first) &&
           kw_acl_check_allows_script_database(selector, preamble->database, cmd);
}

/* Adds a table field to `entries` if the script names the command, and otherwise a line to `other_entries`. */
static void add_entry(struct preamble *preamble, bool named, const char *name, const struct kw_command *cmd,
                      const struct kw_arg *first, bool has_parts) {
    const struct kw_user *user = preamble->user;
    struct kw_str *out = named ? &preamble->entries : &preamble->other_entries;
    if (named) {
        kw_str_append_text(out, "[");
        kw_lua_append_string(out, name, strlen(name));
        kw_str_append_text(out, "]='");
    } else {
        kw_str_printf(out, "%s ", name);
    }
    if (has_parts) kw_str_append_text(out, "|");
    preamble->has_subcommands |= has_parts;
    if (!cmd->container) {
        for (size_t i = 0; i < user->selector_count; i++)
            kw_str_append_text(out, allows_command(preamble, &user->selectors[i], cmd, first) ? "+" : "-");
        size_t at = out->len;
        put_positions(out, user, cmd);
        for (; at < out->len; at += POSITION_LEN) preamble->kinds[(unsigned char)out->data[at]] = true;
    }
    kw_str_append_text(out, named ? "'," : "\n");
}

static void add_entries(struct preamble *preamble, bool named, const struct kw_command *cmd) {
    bool has_parts = cmd->container;
    if (cmd->origin == KW_COMMAND_OWN) return;
    for (size_t i = 0; i < preamble->user->selector_count; i++) {
        const struct kw_selector *selector = &preamble->user->selectors[i];
        for (size_t r = 0; r < selector->rules.count; r++) {
            struct kw_arg first = kw_selector_first_argument(selector, &selector->rules.items[r], cmd);
            if (first.data) add_entry(preamble, named, selector->rules.items[r].text, cmd, &first, false);
            has_parts |= first.data != NULL;
        }
    }
    add_entry(preamble, named, cmd->name, cmd, NULL, has_parts);
}

/* ---- the shortcut */

/* What a call needs in addition to the permission for its command. */
struct demand {
    bool has_name; /* the first argument is a key or channel */
    bool channel, variadic;
    unsigned access;
};

/* Derives the demand from the positions that the checker uses. Returns false if the shortcut cannot express them. */
static bool find_demand(const struct kw_user *user, const struct kw_command *cmd, struct demand *demand) {
    struct kw_str text = {0};
    put_positions(&text, user, cmd);
    bool simple = text.len == 0;
    *demand = (struct demand){.has_name = text.len > 0};
    if (text.len == POSITION_LEN) {
        char kind = text.data[0];
        int first = text.data[2] - ZERO, last = text.data[3] - ZERO;
        simple = strchr("rsbc", kind) && first == 1;
        demand->channel = kind == 'c';
        demand->variadic = last != 0;
        /* The shortcut does not read the options of SET and BITFIELD, so it assumes the most demanding ones. */
        demand->access = kind == 's' || kind == 'b' ? KW_ACCESS_BOTH : (unsigned)(text.data[1] - '0');
    }
    kw_str_deinit(&text);
    return simple;
}

/* Returns the patterns that grant the access, as a set of indexes into shortcut->patterns. Adds them while they fit. */
static uint32_t add_patterns(struct shortcut *shortcut, const struct kw_acl_list *patterns, unsigned access) {
    uint32_t set = 0;
    for (size_t i = 0; i < patterns->count; i++) {
        size_t at = 0;
        while (at < shortcut->pattern_count && shortcut->patterns[at] != &patterns->items[i]) at++;
        if (at == PATTERNS_MAX || (patterns->items[i].value & access) != access) continue;
        shortcut->patterns[at] = &patterns->items[i];
        shortcut->pattern_count += at == shortcut->pattern_count;
        set |= UINT32_C(1) << at;
    }
    return set;
}

/* Adds the command under this spelling, if the user may run it. With one name, any selector can allow the call. */
static void add_shortcut(struct preamble *preamble, const struct kw_command *cmd, struct kw_arg name) {
    struct shortcut *shortcut = &preamble->shortcut;
    struct demand demand;
    if (shortcut->command_count == COMMANDS_MAX || cmd->container || cmd->origin == KW_COMMAND_OWN) return;
    if (!find_demand(preamble->user, cmd, &demand)) return;

    bool allowed = false;
    uint32_t set = 0;
    for (size_t i = 0; i < preamble->user->selector_count; i++) {
        const struct kw_selector *selector = &preamble->user->selectors[i];
        if (!allows_command(preamble, selector, cmd, NULL)) continue;
        allowed = true;
        if (demand.has_name) set |= add_patterns(shortcut, patterns_of(selector, demand.channel), demand.access);
    }
    if (!allowed) return;
    size_t rule = 0;
    if (demand.has_name) {
        while (rule < shortcut->rule_count && shortcut->rules[rule] != set) rule++;
        if (set == 0 || rule == RULES_MAX) return;
        shortcut->rule_count += rule == shortcut->rule_count;
        shortcut->rules[rule++] = set;
    }
    shortcut->commands[shortcut->command_count++] = (struct shortcut_command){name, rule, demand.variadic};
}

/* ---- the script */

/* Adds the commands in the script's literals, and entries for all others if it may call them dynamically. */
static void add_commands(struct preamble *preamble) {
    const struct kw_script_facts *facts = preamble->facts;
    unsigned count = kw_command_count();
    bool *named = kw_calloc(count, sizeof(*named));
    preamble->dynamic = facts->flags & (KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_UNKNOWN_API);
    for (size_t i = 0; i < facts->literal_count; i++) {
        const struct kw_command *cmd = facts->literals[i].cmd;
        named[cmd->id] = true;
        add_shortcut(preamble, cmd, facts->literals[i].text);
        preamble->dynamic |= cmd->container && facts->called >> i & 1;
    }
    kw_str_append(&preamble->entries, "", 0);
    kw_str_append_text(&preamble->other_entries, "\n");
    for (unsigned id = 0; id < count; id++) {
        if (named[id] || preamble->dynamic) add_entries(preamble, named[id], kw_command_by_id(id));
    }
    kw_free(named);
}

static bool mentions(const struct preamble *preamble, const char *name) {
    return memmem(preamble->body.data, preamble->body.len, name, strlen(name)) != NULL;
}

/* ---- the template */

/* Evaluates the condition of a section in acl_checker.lua that handles some kinds of positions. */
static bool has_positions(const struct preamble *preamble, struct kw_arg section) {
    static const struct {
        const char *name, *kinds;
    } sections[] = {{"numkeys", "n"}, {"set", "s"},  {"bitfield", "b"}, {"channel", "c"},     {"georadius", "g"},
                    {"xread", "x"},   {"sort", "o"}, {"copy", "d"},     {"options", "sbgxod"}};
    size_t i = 0;
    while (i < KW_ARRAY_LEN(sections) && !kw_arg_equals(section, sections[i].name)) i++;
    KW_ASSERT(i < KW_ARRAY_LEN(sections));
    const char *kind = sections[i].kinds;
    while (*kind && !preamble->kinds[(unsigned char)*kind]) kind++;
    return *kind != '\0';
}

/* Advances to the first or next rule that contains the current pattern. Returns false if there is none. */
static bool next_rule(struct preamble *preamble, bool first) {
    const struct shortcut *shortcut = &preamble->shortcut;
    size_t rule = first ? 0 : preamble->rule + 1;
    while (rule < shortcut->rule_count && !(shortcut->rules[rule] >> preamble->pattern & 1)) rule++;
    preamble->rule = rule;
    return rule < shortcut->rule_count;
}

static const struct kw_acl_item *current_pattern(const struct preamble *preamble) {
    return preamble->shortcut.patterns[preamble->pattern];
}

static bool enter_section(void *ctx, struct kw_arg name, size_t round) {
    struct preamble *preamble = ctx;
    const struct shortcut *shortcut = &preamble->shortcut;
    if (kw_arg_equals(name, "function")) {
        preamble->function = round;
        return round == 0 || (round == 1 && (preamble->dynamic || preamble->facts->flags & KW_SCRIPT_CATCHES));
    }
    if (kw_arg_equals(name, "command")) return (preamble->command = round) < shortcut->command_count;
    if (kw_arg_equals(name, "pattern")) return (preamble->pattern = round) < shortcut->pattern_count;
    if (kw_arg_equals(name, "rule")) return next_rule(preamble, round == 0);
    if (kw_arg_equals(name, "raises")) return preamble->function == 0;
    if (kw_arg_equals(name, "variadic")) return shortcut->commands[preamble->command].variadic;
    if (kw_arg_equals(name, "exact")) return is_exact(current_pattern(preamble));
    if (kw_arg_equals(name, "prefix"))
        return is_prefix(current_pattern(preamble)) && current_pattern(preamble)->len > 1;
    if (kw_arg_equals(name, "glob"))
        return !is_exact(current_pattern(preamble)) && !is_prefix(current_pattern(preamble));
    if (kw_arg_equals(name, "reserved")) return preamble->reserved;
    if (kw_arg_equals(name, "dynamic")) return preamble->dynamic;
    if (kw_arg_equals(name, "subcommands")) return preamble->has_subcommands;
    return has_positions(preamble, name);
}

static void put_value(void *ctx, struct kw_arg name, struct kw_str *out) {
    const struct preamble *preamble = ctx;
    const struct shortcut_command *commands = preamble->shortcut.commands;
    if (kw_arg_equals(name, "FUNCTION")) {
        kw_str_append_text(out, preamble->function == 0 ? "'call'" : "'pcall'");
    } else if (kw_arg_equals(name, "COMMAND")) {
        kw_lua_append_string(out, commands[preamble->command].name.data, commands[preamble->command].name.len);
    } else if (kw_arg_equals(name, "COMMAND_RULE")) {
        kw_str_printf(out, "%zu", commands[preamble->command].rule);
    } else if (kw_arg_equals(name, "PATTERN_RULE")) {
        kw_str_printf(out, "%zu", preamble->rule + 1);
    } else if (kw_arg_equals(name, "PATTERN")) {
        put_pattern(out, current_pattern(preamble));
    } else if (kw_arg_equals(name, "PREFIX_LENGTH")) {
        kw_str_printf(out, "%zu", literal_len(current_pattern(preamble)));
    } else if (kw_arg_equals(name, "SELECTORS")) {
        for (size_t i = 0; i < preamble->user->selector_count; i++)
            put_selector(out, preamble, &preamble->user->selectors[i]);
    } else if (kw_arg_equals(name, "ENTRIES")) {
        kw_str_append(out, preamble->entries.data, preamble->entries.len);
    } else if (kw_arg_equals(name, "OTHER_ENTRIES")) {
        kw_lua_append_string(out, preamble->other_entries.data, preamble->other_entries.len);
    } else {
        KW_ASSERT(kw_arg_equals(name, "HARMLESS_FIELDS"));
        for (const char *const *field = kw_script_harmless_fields; *field; field++) {
            if (mentions(preamble, *field)) kw_str_printf(out, "%s=redis.%s,", *field, *field);
        }
    }
}

/* ---- the preamble */

void kw_acl_preamble_append(const struct kw_user *user, unsigned database, const struct kw_script_facts *facts,
                            struct kw_arg body, struct kw_str *out) {
    static const struct kw_lua_template template = {kw_lua_acl_preamble, enter_section, put_value};
    struct preamble preamble = {.user = user, .database = database, .body = body, .facts = facts};
    preamble.reserved = may_match_reserved(user);
    add_commands(&preamble);
    kw_lua_embedded_expand(&template, &preamble, out);
    kw_str_printf(out, " %s", kw_lua_acl_shadows);
    kw_str_deinit(&preamble.entries);
    kw_str_deinit(&preamble.other_entries);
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
