/*
 * Implements COMMAND INFO, LIST, GETKEYS and DOCS in the format of Redis 7.0.15, including learned commands. Commands
 * are listed in table order, whereas a server lists them in hash table order.
 */
#include <stdatomic.h>

#include "base/arg.h"
#include "base/error.h"
#include "base/glob.h"
#include "cluster/catalog/command_internal.h"

#define X(name, text) text,
static const char *const command_flag_names[] = {KW_COMMAND_FLAG_MAP(X)};
static const char *const key_flag_names[] = {KW_KEY_FLAG_MAP(X)};
#undef X

static atomic_bool show_valkey;

void kw_command_show_valkey(bool on) {
    atomic_store_explicit(&show_valkey, on, memory_order_relaxed);
}

/* ---- Reply helpers. */

/* Appends a set with one status reply for each named bit that is set. `sigil` ("@" or "") prefixes each name. */
static void append_flags(struct kw_str *out, int resp, uint64_t bits, const char *const *names, unsigned count,
                         const char *sigil) {
    size_t named = 0;
    for (unsigned n = 0; n < count; n++) named += names[n] && (bits >> n & 1);
    kw_str_resp_set(out, resp, named);
    for (unsigned n = 0; n < count; n++) {
        if (names[n] && (bits >> n & 1)) kw_str_printf(out, "+%s%s\r\n", sigil, names[n]);
    }
}

/* Appends a map entry, unless `text` is NULL. */
static void append_field(struct kw_str *out, const char *key, const char *text) {
    if (text) kw_str_resp_named_text(out, key, text);
}

/* ---- Iterating over the commands. */

static bool shown(const struct kw_command *cmd) {
    return cmd->origin != KW_COMMAND_VALKEY || kw_command_is_reported(cmd) ||
           atomic_load_explicit(&show_valkey, memory_order_relaxed);
}

/*
 * Iterates over the commands that COMMAND lists: the subcommands of `parent`, or the top-level commands if it is NULL.
 * Starts at ID *at. Returns NULL at the end.
 */
static const struct kw_command *next_shown(const struct kw_command *parent, unsigned *at) {
    const struct kw_command *cmd;
    while ((cmd = kw_command_by_id((*at)++))) {
        if (cmd->parent == parent && cmd->origin != KW_COMMAND_OWN && shown(cmd)) return cmd;
    }
    return NULL;
}

static size_t count_shown(const struct kw_command *parent) {
    size_t count = 0;
    for (unsigned at = 0; next_shown(parent, &at);) count++;
    return count;
}

/* Returns the command with this full name, or NULL if it is unknown or hidden. */
static const struct kw_command *find_shown(const struct kw_arg *name) {
    const struct kw_command *cmd = name->data ? kw_command_by_full_name(name->data, name->len) : NULL;
    return cmd && shown(cmd) ? cmd : NULL;
}

/* ---- COMMAND INFO. */

static void append_begin_search(struct kw_str *out, int resp, const struct kw_key_spec *spec) {
    static const char *const types[] = {"unknown", "index", "keyword"};
    kw_str_resp_text(out, "begin_search");
    kw_str_resp_map(out, resp, 2);
    append_field(out, "type", types[spec->begin]);
    kw_str_resp_text(out, "spec");
    if (spec->begin == KW_BEGIN_INDEX) {
        kw_str_resp_map(out, resp, 1);
        kw_str_resp_named_int(out, "index", spec->begin_at);
    } else if (spec->begin == KW_BEGIN_KEYWORD) {
        kw_str_resp_map(out, resp, 2);
        append_field(out, "keyword", spec->keyword);
        kw_str_resp_named_int(out, "startfrom", spec->begin_at);
    } else {
        kw_str_resp_map(out, resp, 0);
    }
}

static void append_find_keys(struct kw_str *out, int resp, const struct kw_key_spec *spec) {
    static const char *const types[] = {"unknown", "range", "keynum"};
    static const char *const fields[][3] = {
        {NULL, NULL, NULL}, {"lastkey", "keystep", "limit"}, {"keynumidx", "firstkey", "keystep"}};
    kw_str_resp_text(out, "find_keys");
    kw_str_resp_map(out, resp, 2);
    append_field(out, "type", types[spec->find]);
    kw_str_resp_text(out, "spec");
    kw_str_resp_map(out, resp, spec->find == KW_FIND_UNKNOWN ? 0 : 3);
    for (int i = 0; i < 3 && fields[spec->find][i]; i++)
        kw_str_resp_named_int(out, fields[spec->find][i], spec->numbers[i]);
}

static void append_key_specs(struct kw_str *out, int resp, const struct kw_command *cmd) {
    kw_str_resp_set(out, resp, cmd->key_spec_count);
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        const struct kw_key_spec *spec = &cmd->key_specs[i];
        kw_str_resp_map(out, resp, spec->notes ? 4 : 3);
        append_field(out, "notes", spec->notes);
        kw_str_resp_text(out, "flags");
        append_flags(out, resp, spec->flags, key_flag_names, KW_KEY_BITS, "");
        append_begin_search(out, resp, spec);
        append_find_keys(out, resp, spec);
    }
}

static void append_categories(struct kw_str *out, int resp, uint64_t categories) {
    const char *names[KW_ACL_CATEGORIES_MAX];
    for (unsigned bit = 0; bit < KW_ACL_CATEGORIES_MAX; bit++) names[bit] = kw_command_acl_category(bit);
    append_flags(out, resp, categories, names, KW_ACL_CATEGORIES_MAX, "@");
}

static void append_info(struct kw_str *out, int resp, const struct kw_command *cmd) {
    kw_str_resp_array(out, 10);
    kw_str_resp_bulk(out, cmd->name, cmd->name_len);
    kw_str_resp_int(out, cmd->arity);
    append_flags(out, resp, cmd->flags, command_flag_names, KW_CMD_BITS, "");
    kw_str_resp_int(out, cmd->first_key);
    kw_str_resp_int(out, cmd->last_key);
    kw_str_resp_int(out, cmd->key_step);
    append_categories(out, resp, kw_command_categories(cmd));
    kw_str_resp_set(out, resp, cmd->tip_count);
    for (unsigned i = 0; i < cmd->tip_count; i++) kw_str_resp_text(out, cmd->tips[i]);
    append_key_specs(out, resp, cmd);
    if (!cmd->container) {
        kw_str_resp_set(out, resp, 0);
        return;
    }
    kw_str_resp_array(out, count_shown(cmd));
    const struct kw_command *sub;
    for (unsigned at = 0; (sub = next_shown(cmd, &at));) append_info(out, resp, sub);
}

/* Without names, describes all commands. An unknown name yields a null. */
static void reply_info(struct kw_str *out, int resp, const struct kw_arg *names, size_t count) {
    const struct kw_command *cmd;
    kw_str_resp_array(out, count ? count : count_shown(NULL));
    for (unsigned at = 0; count == 0 && (cmd = next_shown(NULL, &at));) append_info(out, resp, cmd);
    for (size_t i = 0; i < count; i++) {
        cmd = find_shown(&names[i]);
        if (cmd)
            append_info(out, resp, cmd);
        else
            kw_str_resp_null(out, resp);
    }
}

/* ---- COMMAND LIST. */

enum list_filter { LIST_ALL, LIST_MODULE, LIST_ACLCAT, LIST_PATTERN, LIST_SYNTAX_ERROR };

static enum list_filter filter_of(const struct kw_arg *argv, size_t argc) {
    if (argc == 0) return LIST_ALL;
    if (argc != 3 || !kw_arg_is(&argv[0], "filterby") || !argv[2].data) return LIST_SYNTAX_ERROR;
    if (kw_arg_is(&argv[1], "module")) return LIST_MODULE;
    if (kw_arg_is(&argv[1], "aclcat")) return LIST_ACLCAT;
    return kw_arg_is(&argv[1], "pattern") ? LIST_PATTERN : LIST_SYNTAX_ERROR;
}

/* Nodes do not report which module a command belongs to, so FILTERBY MODULE finds none. */
static bool listed(const struct kw_command *cmd, enum list_filter filter, const struct kw_arg *value) {
    if (filter == LIST_MODULE) return false;
    if (filter == LIST_PATTERN) return kw_glob_match(value->data, value->len, cmd->name, cmd->name_len, true);
    if (filter == LIST_ALL) return true;
    int bit = kw_command_acl_category_find(value->data, value->len);
    return bit >= 0 && (kw_command_categories(cmd) >> bit & 1);
}

static size_t append_names(struct kw_str *out, const struct kw_command *parent, enum list_filter filter,
                           const struct kw_arg *value) {
    size_t count = 0;
    const struct kw_command *cmd;
    for (unsigned at = 0; (cmd = next_shown(parent, &at));) {
        if (listed(cmd, filter, value)) {
            kw_str_resp_bulk(out, cmd->name, cmd->name_len);
            count++;
        }
        if (cmd->container) count += append_names(out, cmd, filter, value);
    }
    return count;
}

void kw_command_reply_list(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc) {
    (void)resp;
    enum list_filter filter = filter_of(argv, argc);
    if (filter == LIST_SYNTAX_ERROR) {
        kw_str_resp_error(out, "ERR syntax error");
        return;
    }
    struct kw_str names = {0};
    size_t count = append_names(&names, NULL, filter, argc ? &argv[2] : NULL);
    kw_str_resp_array(out, count);
    if (count) kw_str_append(out, names.data, names.len);
    kw_str_deinit(&names);
}

/* ---- COMMAND GETKEYS. */

static const char *getkeys_error(const struct kw_command *cmd, size_t argc) {
    if (!cmd) return "ERR Invalid command specified";
    if (!kw_command_has_keys(cmd)) return "ERR The command has no key arguments";
    if (!kw_command_arity_ok(cmd, argc)) return "ERR Invalid number of arguments specified for command";
    return NULL;
}

static void append_keys(struct kw_str *out, int resp, const struct kw_arg *argv, const struct kw_key_positions *keys,
                        const struct kw_key_positions *flags) {
    kw_str_resp_array(out, keys->count);
    for (unsigned i = 0; i < keys->count; i++) {
        const struct kw_arg *key = &argv[keys->pos[i]];
        if (flags) kw_str_resp_array(out, 2);
        if (key->data)
            kw_str_resp_bulk(out, key->data, key->len);
        else
            kw_str_resp_null(out, resp);
        if (flags) append_flags(out, resp, flags->pos[i], key_flag_names, KW_KEY_BITS, "");
    }
}

void kw_command_reply_getkeys(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc, bool with_flags) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (cmd && cmd->container && argc > 1) cmd = NULL; /* unknown subcommand */
    const char *error = getkeys_error(cmd, argc);
    if (error) {
        kw_str_resp_error(out, "%s", error);
        return;
    }
    struct kw_key_positions keys, flags;
    kw_key_positions_init(&keys);
    kw_key_positions_init(&flags);
    int count = kw_command_keys_as_server(cmd, argv, argc, &keys, with_flags ? &flags : NULL);
    if (count == KW_ENOMEM) {
        kw_str_resp_error(out, "ERR out of memory");
    } else if (count <= 0 && !(cmd->flags & KW_CMD_NO_MANDATORY_KEYS)) {
        kw_str_resp_error(out, "ERR Invalid arguments specified for command");
    } else {
        append_keys(out, resp, argv, &keys, with_flags ? &flags : NULL);
    }
    kw_key_positions_deinit(&keys);
    kw_key_positions_deinit(&flags);
}

/* ---- Subcommand dispatch. */

static void reply_help(struct kw_str *out) {
    static const char *const lines[] = {
        "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "(no subcommand)",
        "    Return details about all Redis commands.",
        "COUNT",
        "    Return the total number of commands in this Redis server.",
        "LIST",
        "    Return a list of all commands in this Redis server.",
        "INFO [<command-name> ...]",
        "    Return details about multiple Redis commands.",
        "    If no command names are given, documentation details for all",
        "    commands are returned.",
        "DOCS [<command-name> ...]",
        "    Return documentation details about multiple Redis commands.",
        "    If no command names are given, documentation details for all",
        "    commands are returned.",
        "GETKEYS <full-command>",
        "    Return the keys from a full Redis command.",
        "GETKEYSANDFLAGS <full-command>",
        "    Return the keys and the access flags from a full Redis command.",
        "HELP",
        "    Prints this help.",
    };
    kw_str_resp_array(out, KW_ARRAY_LEN(lines));
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) kw_str_resp_simple(out, lines[i]);
}

void kw_command_reply(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc) {
    if (argc < 2) {
        reply_info(out, resp, NULL, 0);
        return;
    }
    const struct kw_command *sub = kw_command_resolve(argv, argc);
    const struct kw_arg *subcommand = &argv[1], *rest = argv + 2;
    size_t rest_count = argc - 2;
    if (!sub || !sub->parent) {
        int len = subcommand->data ? (int)(subcommand->len < 128 ? subcommand->len : 128) : 0;
        kw_str_resp_error(out, "ERR unknown subcommand '%.*s'. Try COMMAND HELP.", len,
                          subcommand->data ? subcommand->data : "");
    } else if (!kw_command_arity_ok(sub, argc)) {
        kw_str_resp_error(out, "ERR wrong number of arguments for '%s' command", sub->name);
    } else if (kw_arg_is(subcommand, "count")) {
        kw_str_resp_int(out, (long long)count_shown(NULL));
    } else if (kw_arg_is(subcommand, "info")) {
        reply_info(out, resp, rest, rest_count);
    } else if (kw_arg_is(subcommand, "docs")) {
        kw_command_reply_docs(out, resp, rest, rest_count);
    } else if (kw_arg_is(subcommand, "list")) {
        kw_command_reply_list(out, resp, rest, rest_count);
    } else if (kw_arg_is(subcommand, "getkeys") || kw_arg_is(subcommand, "getkeysandflags")) {
        kw_command_reply_getkeys(out, resp, rest, rest_count, kw_arg_is(subcommand, "getkeysandflags"));
    } else {
        reply_help(out);
    }
}

/* ---- COMMAND DOCS ---- */

/* Returns the summary, history and nested arguments of each command. For a learned command, only the group is known. */

enum { KW_DOC_DEPRECATED = 1, KW_DOC_SYSCMD = 2 };
enum { KW_ARG_OPTIONAL = 1, KW_ARG_MULTIPLE = 2, KW_ARG_MULTIPLE_TOKEN = 4 };
enum arg_type {
    ARG_STRING,
    ARG_INTEGER,
    ARG_DOUBLE,
    ARG_KEY,
    ARG_PATTERN,
    ARG_UNIX_TIME,
    ARG_PURE_TOKEN,
    ARG_ONEOF,
    ARG_BLOCK,
};

struct history {
    const char *since, *what;
};

struct arg {
    const char *name, *token, *since, *deprecated_since;
    uint8_t type, flags;
    int16_t key_spec;      /* index, or -1 */
    uint16_t first, count; /* sub-arguments: a range of args[] */
};

struct doc {
    const char *summary, *since, *group, *complexity, *deprecated_since, *replaced_by;
    uint8_t flags;
    uint16_t history_first, history_count;
    uint16_t arg_first, arg_count;
};

static const struct history histories[] = {
#define HISTORY(since_, what_) {.since = since_, .what = what_},
#include "cluster/catalog/command_table.inc"
};

static const struct arg args[] = {
#define ARG(name_, type_, token_, since_, deprecated_, flags_, key_spec_, first_, count_)                              \
    {.name = name_,                                                                                                    \
     .token = token_,                                                                                                  \
     .since = since_,                                                                                                  \
     .deprecated_since = deprecated_,                                                                                  \
     .type = ARG_##type_,                                                                                              \
     .flags = flags_,                                                                                                  \
     .key_spec = key_spec_,                                                                                            \
     .first = first_,                                                                                                  \
     .count = count_},
#include "cluster/catalog/command_table.inc"
};

/* Indexed by command ID. */
static const struct doc docs[] = {
#define DOC(summary_, since_, group_, complexity_, flags_, deprecated_, replaced_, history_, history_n, arg_, arg_n)   \
    {.summary = summary_,                                                                                              \
     .since = since_,                                                                                                  \
     .group = group_,                                                                                                  \
     .complexity = complexity_,                                                                                        \
     .deprecated_since = deprecated_,                                                                                  \
     .replaced_by = replaced_,                                                                                         \
     .flags = flags_,                                                                                                  \
     .history_first = history_,                                                                                        \
     .history_count = history_n,                                                                                       \
     .arg_first = arg_,                                                                                                \
     .arg_count = arg_n},
#include "cluster/catalog/command_table.inc"
};

static const char *const doc_flag_names[] = {"deprecated", "syscmd"};
static const char *const arg_flag_names[] = {"optional", "multiple", "multiple_token"};
static const char *const arg_type_names[] = {"string",    "integer",    "double", "key",  "pattern",
                                             "unix-time", "pure-token", "oneof",  "block"};

/* ---- COMMAND DOCS. */

static void append_args(struct kw_str *out, int resp, const struct arg *first, size_t count) {
    kw_str_resp_array(out, count);
    for (const struct arg *arg = first; arg < first + count; arg++) {
        bool nested = arg->type == ARG_ONEOF || arg->type == ARG_BLOCK;
        kw_str_resp_map(out, resp,
                        2 + (size_t)(arg->key_spec >= 0) + !!arg->token + !!arg->since + !!arg->deprecated_since +
                            !!arg->flags + nested);
        append_field(out, "name", arg->name);
        append_field(out, "type", arg_type_names[arg->type]);
        if (arg->key_spec >= 0) kw_str_resp_named_int(out, "key_spec_index", arg->key_spec);
        append_field(out, "token", arg->token);
        append_field(out, "since", arg->since);
        append_field(out, "deprecated_since", arg->deprecated_since);
        if (arg->flags) {
            kw_str_resp_text(out, "flags");
            append_flags(out, resp, arg->flags, arg_flag_names, KW_ARRAY_LEN(arg_flag_names), "");
        }
        if (nested) {
            kw_str_resp_text(out, "arguments");
            append_args(out, resp, &args[arg->first], arg->count);
        }
    }
}

static void append_history(struct kw_str *out, int resp, const struct doc *doc) {
    kw_str_resp_text(out, "history");
    kw_str_resp_set(out, resp, doc->history_count);
    for (const struct history *row = &histories[doc->history_first], *end = row + doc->history_count; row < end;
         row++) {
        kw_str_resp_array(out, 2);
        kw_str_resp_text(out, row->since);
        kw_str_resp_text(out, row->what);
    }
}

static const struct doc *doc_of(const struct kw_command *cmd) {
    static const struct doc learned = {.group = "module"};
    return cmd->id < KW_ARRAY_LEN(docs) ? &docs[cmd->id] : &learned;
}

/* Appends one entry of the reply map: a command's name and its documentation. */
static void append_doc(struct kw_str *out, int resp, const struct kw_command *cmd) {
    const struct doc *doc = doc_of(cmd);
    kw_str_resp_bulk(out, cmd->name, cmd->name_len);
    kw_str_resp_map(out, resp,
                    1 + (size_t) !!doc->summary + !!doc->since + !!doc->complexity + !!doc->flags +
                        !!doc->deprecated_since + !!doc->replaced_by + !!doc->history_count + !!doc->arg_count +
                        cmd->container);
    append_field(out, "summary", doc->summary);
    append_field(out, "since", doc->since);
    append_field(out, "group", doc->group);
    append_field(out, "complexity", doc->complexity);
    if (doc->flags) {
        kw_str_resp_text(out, "doc_flags");
        append_flags(out, resp, doc->flags, doc_flag_names, KW_ARRAY_LEN(doc_flag_names), "");
    }
    append_field(out, "deprecated_since", doc->deprecated_since);
    append_field(out, "replaced_by", doc->replaced_by);
    if (doc->history_count) append_history(out, resp, doc);
    if (doc->arg_count) {
        kw_str_resp_text(out, "arguments");
        append_args(out, resp, &args[doc->arg_first], doc->arg_count);
    }
    if (cmd->container) {
        kw_str_resp_text(out, "subcommands");
        kw_str_resp_map(out, resp, count_shown(cmd));
        const struct kw_command *sub;
        for (unsigned at = 0; (sub = next_shown(cmd, &at));) append_doc(out, resp, sub);
    }
}

void kw_command_reply_docs(struct kw_str *out, int resp, const struct kw_arg *names, size_t count) {
    const struct kw_command *cmd;
    if (count == 0) {
        kw_str_resp_map(out, resp, count_shown(NULL));
        for (unsigned at = 0; (cmd = next_shown(NULL, &at));) append_doc(out, resp, cmd);
        return;
    }
    size_t known = 0;
    for (size_t i = 0; i < count; i++) known += find_shown(&names[i]) != NULL;
    kw_str_resp_map(out, resp, known);
    for (size_t i = 0; i < count; i++) {
        cmd = find_shown(&names[i]);
        if (cmd) append_doc(out, resp, cmd);
    }
}
