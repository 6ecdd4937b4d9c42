/* Finds the command for a request in the merged table of all features, validates the request, and runs the handler. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "raft/api/api_internal.h"
#include "raft/state/hash.h"

enum { NAME_MAX_LEN = 64, WORDS_MAX = 3, TAIL_MAX = 128 };

static int by_name(const void *a, const void *b) {
    return strcmp(((const struct kw_api_row *)a)->name, ((const struct kw_api_row *)b)->name);
}

void kw_api_commands_init(struct kw_api_commands *table, const struct kw_api_feature *const *features) {
    *table = (struct kw_api_commands){0};
    for (; *features; features++) {
        table->rows = kw_realloc(table->rows, (table->count + (*features)->row_count) * sizeof(*table->rows));
        for (size_t i = 0; i < (*features)->row_count; i++) table->rows[table->count++] = (*features)->rows[i];
    }
    if (table->count) qsort(table->rows, table->count, sizeof(*table->rows), by_name);
}

/* ---- looking up */

struct name {
    const struct kw_arg *words;
    size_t count;
};

/* Compares words, as if joined by |, with a command's name. */
static int compare_name(const void *key, const void *row) {
    const struct kw_arg *words = ((const struct name *)key)->words;
    size_t count = ((const struct name *)key)->count;
    const char *at = ((const struct kw_api_row *)row)->name;
    for (size_t w = 0; w < count; w++) {
        for (size_t i = 0; i < words[w].len; i++) {
            int c = (unsigned char)words[w].data[i];
            if (c >= 'A' && c <= 'Z') c += 'a' - 'A';
            /* A | within a word must not count as a separator: no name contains 0x7f. */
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

static bool has_subcommands(const struct kw_api_row *row) {
    return row->kind == KW_API_GROUP || (row->flags & KW_API_PARENT);
}

const struct kw_api_row *kw_api_find(const struct kw_api_commands *table, const struct kw_arg *words, size_t count) {
    const struct kw_api_row *found = NULL;
    for (size_t n = 1; n <= count && n <= WORDS_MAX; n++) {
        const struct kw_api_row *row =
            bsearch(&(struct name){words, n}, table->rows, table->count, sizeof(*table->rows), compare_name);
        if (!row) break;
        found = row;
        if (!has_subcommands(row)) break;
    }
    return found;
}

static size_t words_of(const struct kw_api_row *row) {
    size_t words = 1;
    for (const char *c = row->name; *c; c++) words += *c == '|';
    return words;
}

void kw_api_call_bind(struct kw_api_call *call, const struct kw_api_row *row) {
    size_t words = words_of(row);
    call->row = row;
    call->args = call->argv + words;
    call->arg_count = call->argc - words;
}

/* ---- refusals, in Redis's words */

static void say_unknown(struct kw_api_call *call) {
    char tail[TAIL_MAX + 32] = "";
    size_t at = 0;
    for (size_t i = 1; i < call->argc && at < TAIL_MAX; i++) {
        size_t room = TAIL_MAX - at;
        size_t len = call->argv[i].len < room ? call->argv[i].len : room;
        at += (size_t)snprintf(tail + at, sizeof(tail) - at, "'%.*s' ", (int)len, call->argv[i].data);
    }
    kw_str_resp_error(call->out, "ERR unknown command '%.*s', with args beginning with: %s",
                      kw_api_shown(&call->argv[0]), call->argv[0].data, tail);
}

static void say_unknown_sub(struct kw_api_call *call, const struct kw_api_row *group) {
    const struct kw_arg *word = &call->argv[words_of(group)];
    char name[NAME_MAX_LEN];
    size_t len = strcspn(group->name, "|");
    for (size_t i = 0; i < len; i++) {
        char c = group->name[i];
        name[i] = (char)(c >= 'a' && c <= 'z' ? c - 'a' + 'A' : c);
    }
    kw_str_resp_error(call->out, "ERR unknown subcommand '%.*s'. Try %.*s HELP.", kw_api_shown(word), word->data,
                      (int)len, name);
}

static bool arity_holds(const struct kw_api_row *row, size_t argc) {
    return row->arity >= 0 ? argc == (size_t)row->arity : argc >= (size_t)-row->arity;
}

/* ---- running */

/* KEYWAY LINEAR <read...> and KEYWAY ID <hex> <write...>: removes LINEAR, or ID with its argument. False after an error
 * was written. */
static bool take_prefix(struct kw_api_call *call, bool *insist) {
    if (call->argc < 2 || !kw_arg_is(&call->argv[0], "keyway")) return true;
    size_t skip = 0;
    if (kw_arg_is(&call->argv[1], "linear")) {
        skip = 1;
        *insist = true;
    } else if (kw_arg_is(&call->argv[1], "id")) {
        skip = 2;
        call->has_id = call->argc > 2 && kw_api_hex_id(&call->argv[2], call->request_id);
    }
    if (skip == 0) return true;
    if (call->argc < skip + 2) {
        return KW_API_REJECT(call->out, "ERR wrong number of arguments for 'keyway|%s' command",
                             skip == 1 ? "linear" : "id");
    }
    if (skip == 2 && !call->has_id) {
        return KW_API_REJECT(call->out, "ERR the request ID must be 32 hex digits and must not be all zeros");
    }
    /* The prefix has been read: KEYWAY moves up to the words behind it. */
    struct kw_arg *words = (struct kw_arg *)call->argv;
    words[skip] = words[0];
    call->argv += skip;
    call->argc -= skip;
    return true;
}

/* Removes the prefix KEYWAY AS <user>, which a proxy adds for users that are not administrators. */
static void take_user(struct kw_api_call *call) {
    if (call->argc < 4 || !kw_arg_is(&call->argv[0], "keyway") || !kw_arg_is(&call->argv[1], "as")) return;
    /* The top bit keeps the value apart from 0 and KW_LOCK_ADMIN. */
    call->user = kw_hash64(call->argv[2].data, call->argv[2].len, 0) | UINT64_C(1) << 63;
    call->argv += 3;
    call->argc -= 3;
}

bool kw_api_resolve(const struct kw_api_commands *table, struct kw_api_call *call, bool *insist) {
    *insist = false;
    take_user(call);
    if (!take_prefix(call, insist)) return false;
    const struct kw_api_row *row = kw_api_find(table, call->argv, call->argc);
    if (!row) {
        say_unknown(call);
        return false;
    }
    if (call->argc > words_of(row) && has_subcommands(row)) {
        say_unknown_sub(call, row);
        return false;
    }
    if (!arity_holds(row, call->argc) || row->kind == KW_API_GROUP) {
        return KW_API_REJECT(call->out, "ERR wrong number of arguments for '%s' command", row->name);
    }
    if (*insist && row->kind != KW_API_READ) {
        return KW_API_REJECT(call->out, "ERR KEYWAY LINEAR requires a read command, and '%s' is not one", row->name);
    }
    if (call->has_id && (row->kind != KW_API_WRITE || (row->flags & KW_API_NO_ID))) {
        return KW_API_REJECT(call->out, "ERR '%s' does not accept a request ID", row->name);
    }
    kw_api_call_bind(call, row);
    return true;
}

static void run_row(struct kw_api_call *call, bool insist) {
    if (call->row->kind == KW_API_READ) {
        kw_api_call_read(call, insist);
    } else {
        call->row->run(call);
    }
}

/* What a tagged connection has beside others. False after an error was written. */
static bool fit_tagged(struct kw_api_call *call) {
    if (call->row->flags & KW_API_IDLE) {
        return KW_API_REJECT(call->out, "ERR '%s' is not allowed on a tagged connection", call->row->name);
    }
    if (call->row->kind == KW_API_WRITE && !call->has_id && !(call->row->flags & KW_API_NO_ID)) {
        call->has_id = true;
        kw_api_tag_id(call->request_id, call->session);
    }
    return true;
}

bool kw_api_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_api *api = session->api;
    if (session->tagged) {
        if (!kw_api_tag_take(session, argv, argc)) return true;
        argv++;
        argc--;
    }
    struct kw_str out = api->scratch;
    api->scratch = (struct kw_str){0};
    kw_str_clear(&out);
    struct kw_api_call call = {
        .api = api, .session = session, .argv = argv, .argc = argc, .resp = session->resp, .out = &out};
    bool insist = false, waits = false;
    bool known = kw_api_resolve(&api->table, &call, &insist) && (!session->tagged || fit_tagged(&call));
    if (!session->authenticated && !(known && (call.row->flags & KW_API_NO_AUTH))) {
        /* Clients that are not authenticated do not learn which commands exist. */
        kw_str_clear(&out);
        kw_str_resp_error(&out, "NOAUTH Authentication required.");
    } else if (!api->raft_node) {
        kw_str_clear(&out);
        kw_str_resp_error(&out, "LOADING keyway-meta is starting or stopping");
    } else if (known) {
        waits = (call.row->flags & KW_API_IDLE) && session->head;
        if (!waits) {
            session->last = call.row;
            run_row(&call, insist);
        }
    }
    if (!waits) {
        api->commands++;
        if (!call.pending && out.len && !session->closing) kw_api_reply(session, &out);
    }
    if (out.cap > KW_API_READ_SIZE) kw_str_deinit(&out);
    kw_str_deinit(&api->scratch);
    api->scratch = out;
    return !waits;
}
