/*
 * Serves the command table over standard input and output in RESP, so that a test can compare it with a live server.
 * Exits at EOF, or with status 1 on a malformed argument.
 *
 *   COMMAND [INFO ...]       describes commands in the format of Redis 7.0
 *   COMMAND GETKEYS ...      also GETKEYSANDFLAGS; returns what kw_command_keys_as_server() finds
 *   HELLO 2|3                selects the protocol for subsequent replies
 *   KEYS command ...         returns the positions from kw_command_keys(), or an error
 *   VALKEY 0|1               hides or shows the commands and arities that only Valkey has
 *   LEARN reply              passes a raw COMMAND reply to kw_command_registry_learn_reply(); returns the number added
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "cluster/catalog/command.h"

#define X(name, text) text,
static const char *const command_flag_names[] = {KW_COMMAND_FLAG_MAP(X)};
static const char *const key_flag_names[] = {KW_KEY_FLAG_MAP(X)};
#undef X

static bool shows_valkey;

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
    return cmd->origin != KW_COMMAND_VALKEY || shows_valkey;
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
    for (unsigned bit = 0; bit < KW_ACL_CATEGORIES_MAX; bit++) names[bit] = kw_command_registry_category_name(bit);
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

/* ---- COMMAND GETKEYS. */

static const char *getkeys_error(const struct kw_command *cmd, size_t argc) {
    if (!cmd) return "ERR Invalid command specified";
    if (!kw_command_keys_possible(cmd)) return "ERR The command has no key arguments";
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

static void reply_getkeys(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc, bool with_flags) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (cmd && cmd->container && argc > 1) cmd = NULL; /* unknown subcommand */
    const char *error = getkeys_error(cmd, argc);
    if (error) {
        kw_str_resp_error(out, "%s", error);
        return;
    }
    struct kw_key_positions keys, flags;
    kw_command_keys_init(&keys);
    kw_command_keys_init(&flags);
    int count = kw_command_keys_as_server(cmd, argv, argc, &keys, with_flags ? &flags : NULL);
    if (count == KW_ENOMEM) {
        kw_str_resp_error(out, "ERR out of memory");
    } else if (count <= 0 && !(cmd->flags & KW_CMD_NO_MANDATORY_KEYS)) {
        kw_str_resp_error(out, "ERR Invalid arguments specified for command");
    } else {
        append_keys(out, resp, argv, &keys, with_flags ? &flags : NULL);
    }
    kw_command_keys_deinit(&keys);
    kw_command_keys_deinit(&flags);
}

/* ---- Requests. */

static bool read_number(char mark, size_t *value) {
    char line[32];
    if (!fgets(line, sizeof(line), stdin) || line[0] != mark) return false;
    *value = strtoul(line + 1, NULL, 10);
    return true;
}

/* Reads one request. Returns its arguments, which the caller frees, or NULL at EOF. */
static struct kw_arg *read_request(size_t *argc) {
    if (!read_number('*', argc) || *argc == 0) return NULL;
    struct kw_arg *argv = kw_calloc(*argc, sizeof(*argv));
    for (size_t i = 0; i < *argc; i++) {
        if (!read_number('$', &argv[i].len)) exit(1);
        char *data = kw_malloc(argv[i].len + 2);
        if (fread(data, 1, argv[i].len + 2, stdin) != argv[i].len + 2) exit(1);
        argv[i].data = data;
    }
    return argv;
}

static void free_request(struct kw_arg *argv, size_t argc) {
    for (size_t i = 0; i < argc; i++) kw_free((void *)(uintptr_t)argv[i].data);
    kw_free(argv);
}

static void reply_positions(struct kw_str *out, const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!cmd) {
        kw_str_resp_error(out, "UNKNOWN");
        return;
    }
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    int count = kw_command_keys(cmd, argv, argc, &keys);
    if (count < 0) {
        kw_str_resp_error(out, "%s", kw_error_text(count));
    } else {
        kw_str_resp_array(out, keys.count);
        for (unsigned i = 0; i < keys.count; i++) kw_str_resp_int(out, keys.pos[i]);
    }
    kw_command_keys_deinit(&keys);
}

static void reply_learn(struct kw_str *out, const struct kw_arg *text) {
    redisReader *reader = redisReaderCreate();
    void *reply = NULL;
    redisReaderFeed(reader, text->data, text->len);
    if (redisReaderGetReply(reader, &reply) != REDIS_OK || !reply) exit(1);
    kw_str_resp_int(out, kw_command_registry_learn_reply(reply));
    freeReplyObject(reply);
    redisReaderFree(reader);
}

static bool arg_equals(const struct kw_arg *arg, const char *word) {
    return arg->len == strlen(word) && strncasecmp(arg->data, word, arg->len) == 0;
}

static void handle_request(struct kw_str *out, int *resp, const struct kw_arg *argv, size_t argc) {
    if (arg_equals(&argv[0], "hello") && argc == 2) {
        *resp = argv[1].data[0] - '0';
        kw_str_resp_simple(out, "OK");
    } else if (arg_equals(&argv[0], "valkey") && argc == 2) {
        shows_valkey = argv[1].data[0] == '1';
        kw_command_accept_newer(argv[1].data[0] == '1');
        kw_str_resp_simple(out, "OK");
    } else if (arg_equals(&argv[0], "keys")) {
        reply_positions(out, argv + 1, argc - 1);
    } else if (arg_equals(&argv[0], "learn") && argc == 2) {
        reply_learn(out, &argv[1]);
    } else if (argc == 1) {
        reply_info(out, *resp, NULL, 0);
    } else if (arg_equals(&argv[1], "info")) {
        reply_info(out, *resp, argv + 2, argc - 2);
    } else {
        reply_getkeys(out, *resp, argv + 2, argc - 2, arg_equals(&argv[1], "getkeysandflags"));
    }
}

int main(void) {
    struct kw_str out = {0};
    struct kw_arg *argv;
    size_t argc;
    int resp = 2;
    kw_command_accept_newer(false); /* until VALKEY 1 */
    while ((argv = read_request(&argc))) {
        kw_str_clear(&out);
        handle_request(&out, &resp, argv, argc);
        fwrite(out.data, 1, out.len, stdout);
        fflush(stdout);
        free_request(argv, argc);
    }
    kw_str_deinit(&out);
    return 0;
}
