/* Finds the command for a request in the merged table of all features, validates the request, and runs the handler. */
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "meta/api/api_internal.h"
#include "meta/api/args.h"
#include "meta/api/reply.h"
#include "raft/pages/hash.h"

enum { NAME_MAX_LEN = 64, NAME_ARGC_MAX = 3, TAIL_MAX = 128 };

static int by_name(const void *a, const void *b) {
    return strcmp(((const struct kw_api_command *)a)->name, ((const struct kw_api_command *)b)->name);
}

void kw_api_dispatch_init(struct kw_api_commands *table, const struct kw_api_feature *const *features) {
    *table = (struct kw_api_commands){0};
    for (; *features; features++) {
        table->entries =
            kw_realloc(table->entries, (table->count + (*features)->command_count) * sizeof(*table->entries));
        for (size_t i = 0; i < (*features)->command_count; i++)
            table->entries[table->count++] = (*features)->commands[i];
    }
    if (table->count) qsort(table->entries, table->count, sizeof(*table->entries), by_name);
    for (size_t i = 0; i < table->count; i++) {
        const struct kw_api_command *row = &table->entries[i];
        KW_ASSERT(i == 0 || by_name(row - 1, row) < 0);
        KW_ASSERT((row->run || row->kind == KW_API_GROUP) && (row->args || !row->help));
    }
}

/* ---- lookup */

struct name {
    const struct kw_arg *argv;
    size_t count;
};

/* Compares arguments, as if joined by |, with a command's name. */
static int compare_name(const void *key, const void *command) {
    const struct kw_arg *argv = ((const struct name *)key)->argv;
    size_t count = ((const struct name *)key)->count;
    const char *at = ((const struct kw_api_command *)command)->name;
    for (size_t w = 0; w < count; w++) {
        for (size_t i = 0; i < argv[w].len; i++) {
            int c = (unsigned char)argv[w].data[i];
            if (c >= 'A' && c <= 'Z') c += 'a' - 'A';
            /* A | inside an argument must not match the separator. No name contains 0x7f. */
            if (c == '|' || c == '\0') c = 0x7f;
            if ((unsigned char)*at != c) return c - (unsigned char)*at;
            at++;
        }
        if (w + 1 < count) {
            if (*at != '|') return '|' - (unsigned char)*at;
            at++;
        }
    }
    return -(unsigned char)*at;
}

static bool has_subcommands(const struct kw_api_command *command) {
    return command->kind == KW_API_GROUP || (command->flags & KW_API_PARENT);
}

const struct kw_api_command *kw_api_dispatch_find(const struct kw_api_commands *table, const struct kw_arg *argv,
                                                  size_t count) {
    const struct kw_api_command *found = NULL;
    for (size_t n = 1; n <= count && n <= NAME_ARGC_MAX; n++) {
        const struct kw_api_command *command =
            bsearch(&(struct name){argv, n}, table->entries, table->count, sizeof(*table->entries), compare_name);
        if (!command) break;
        found = command;
        if (!has_subcommands(command)) break;
    }
    return found;
}

static size_t name_argc(const struct kw_api_command *command) {
    size_t count = 1;
    for (const char *c = command->name; *c; c++) count += *c == '|';
    return count;
}

/* ---- errors, worded as in Redis */

static void reply_unknown_command(struct kw_api_call *call) {
    char tail[TAIL_MAX + 32] = "";
    size_t at = 0;
    for (size_t i = 1; i < call->argc && at < TAIL_MAX; i++) {
        size_t remaining = TAIL_MAX - at;
        size_t len = call->argv[i].len < remaining ? call->argv[i].len : remaining;
        at += (size_t)snprintf(tail + at, sizeof(tail) - at, "'%.*s' ", (int)len, call->argv[i].data);
    }
    kw_str_resp_error(call->out, "ERR unknown command '%.*s', with args beginning with: %s",
                      kw_api_args_echo_len(&call->argv[0]), call->argv[0].data, tail);
}

static void reply_unknown_subcommand(struct kw_api_call *call, const struct kw_api_command *group) {
    const struct kw_arg *subcommand = &call->argv[name_argc(group)];
    char name[NAME_MAX_LEN];
    size_t len = strcspn(group->name, "|");
    KW_ASSERT(len < sizeof(name));
    for (size_t i = 0; i < len; i++) name[i] = (char)toupper((unsigned char)group->name[i]);
    kw_str_resp_error(call->out, "ERR unknown subcommand '%.*s'. Try %.*s HELP.", kw_api_args_echo_len(subcommand),
                      subcommand->data, (int)len, name);
}

static bool arity_matches(const struct kw_api_command *command, size_t argc) {
    return command->arity >= 0 ? argc == (size_t)command->arity : argc >= (size_t)-command->arity;
}

/* ---- execution */

/* Strips the KEYWAY LINEAR or KEYWAY ID <hex> prefix. Returns false after writing an error. */
static bool strip_prefix(struct kw_api_call *call, bool *require_linear) {
    if (call->argc < 2 || !kw_arg_is(&call->argv[0], "keyway")) return true;
    size_t skip = 0;
    if (kw_arg_is(&call->argv[1], "linear")) {
        skip = 1;
        *require_linear = true;
    } else if (kw_arg_is(&call->argv[1], "id")) {
        skip = 2;
        call->has_id = call->argc > 2 && kw_api_args_hex_id(&call->argv[2], call->request_id);
    }
    if (skip == 0) return true;
    if (call->argc < skip + 2) {
        return KW_API_REJECT(call->out, "ERR wrong number of arguments for 'keyway|%s' command",
                             skip == 1 ? "linear" : "id");
    }
    if (skip == 2 && !call->has_id) {
        return KW_API_REJECT(call->out, "ERR the request ID must be 32 hex digits and must not be all zeros");
    }
    /* Move KEYWAY forward, next to the subcommand that follows the prefix. */
    struct kw_arg *argv = (struct kw_arg *)call->argv;
    argv[skip] = argv[0];
    call->argv += skip;
    call->argc -= skip;
    return true;
}

/* Removes the prefix KEYWAY AS <user>, which a proxy adds for users that are not administrators. */
static void strip_user_prefix(struct kw_api_call *call) {
    if (call->argc < 4 || !kw_arg_is(&call->argv[0], "keyway") || !kw_arg_is(&call->argv[1], "as")) return;
    /* The top bit keeps the value apart from 0 and KW_LOCK_ADMIN. */
    call->user = kw_pages_hash(call->argv[2].data, call->argv[2].len, 0) | UINT64_C(1) << 63;
    call->argv += 3;
    call->argc -= 3;
}

bool kw_api_dispatch_resolve(const struct kw_api_commands *table, struct kw_api_call *call, bool *require_linear) {
    *require_linear = false;
    strip_user_prefix(call);
    if (!strip_prefix(call, require_linear)) return false;
    const struct kw_api_command *command = kw_api_dispatch_find(table, call->argv, call->argc);
    if (!command) {
        reply_unknown_command(call);
        return false;
    }
    size_t name_args = name_argc(command);
    KW_ASSERT(call->argc >= name_args);
    /* A parent that requires arguments of its own takes any other word as one. */
    bool takes_args = command->kind != KW_API_GROUP && !arity_matches(command, name_args);
    if (call->argc > name_args && has_subcommands(command) && !takes_args) {
        reply_unknown_subcommand(call, command);
        return false;
    }
    if (!arity_matches(command, call->argc) || command->kind == KW_API_GROUP) {
        return KW_API_REJECT(call->out, "ERR wrong number of arguments for '%s' command", command->name);
    }
    if (*require_linear && command->kind != KW_API_READ) {
        return KW_API_REJECT(call->out, "ERR KEYWAY LINEAR requires a read command, and '%s' is not one",
                             command->name);
    }
    if (call->has_id && (command->kind != KW_API_WRITE || (command->flags & KW_API_NO_ID))) {
        return KW_API_REJECT(call->out, "ERR '%s' does not accept a request ID", command->name);
    }
    call->command = command;
    call->args = call->argv + name_args;
    call->arg_count = call->argc - name_args;
    return true;
}

static void run_command(struct kw_api_call *call, bool require_linear) {
    if (call->command->kind == KW_API_READ) {
        kw_api_call_read(call, require_linear);
    } else if (call->command->flags & KW_API_RERUN) {
        kw_api_call_rerunning(call);
    } else {
        call->command->run(call);
    }
}

/* Applies the rules for tagged connections. Returns false after writing an error. */
static bool prepare_tagged(struct kw_api_call *call) {
    if (call->command->flags & KW_API_BARRIER) {
        return KW_API_REJECT(call->out, "ERR '%s' is not allowed on a tagged connection", call->command->name);
    }
    if (call->command->kind == KW_API_WRITE && !call->has_id && !(call->command->flags & KW_API_NO_ID)) {
        call->has_id = true;
        kw_api_pending_tag_id(call->request_id, call->session);
    }
    return true;
}

bool kw_api_dispatch_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    KW_ASSERT(!session->closing);
    struct kw_api *api = session->api;
    if (session->tagged) {
        if (!kw_api_pending_parse_tag(session, argv, argc)) return true;
        argv++;
        argc--;
    }
    struct kw_str *out = &api->scratch;
    kw_str_clear(out);
    struct kw_api_call call = {
        .api = api, .session = session, .argv = argv, .argc = argc, .resp = session->resp, .out = out};
    bool require_linear = false;
    bool known =
        kw_api_dispatch_resolve(&api->table, &call, &require_linear) && (!session->tagged || prepare_tagged(&call));
    if (!session->authenticated && !(known && (call.command->flags & KW_API_NO_AUTH))) {
        /* Clients that are not authenticated do not learn which commands exist. */
        kw_str_clear(out);
        kw_str_resp_error(out, "NOAUTH Authentication required.");
    } else if (!api->raft_node) {
        kw_str_clear(out);
        kw_str_resp_error(out, "LOADING keyway-meta is starting or stopping");
    } else if (known) {
        if ((call.command->flags & KW_API_BARRIER) && session->head) return false;
        session->last = call.command;
        run_command(&call, require_linear);
    }
    api->commands++;
    if (!call.pending && out->len && !session->closing) kw_api_pending_send_or_queue(session, out);
    if (out->cap > KW_API_READ_SIZE) kw_str_deinit(out);
    return true;
}
