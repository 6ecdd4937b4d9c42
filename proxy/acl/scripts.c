/* Adds the ACL preamble to scripts. Each worker keeps the resulting digests in a direct-mapped cache. */
#include "proxy/acl/scripts.h"

#include <ctype.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/library/library.h"
#include "lua/registry/calls.h"
#include "lua/registry/functions.h"
#include "lua/registry/scripts.h"
#include "lua/rewrite/acl_approval.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/analysis.h"
#include "lua/scripts/embedded.h"
#include "proxy/acl/access.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/request/current_script.h"
#include "proxy/request/elements.h"
#include "proxy/session/session.h"
#include "proxy/txn/multi.h"

enum { CACHE_SIZE = 1024, ERROR_MAX = 4096 };

/* The cache key: all inputs of the rewritten script. It is compared with memcmp, so it must have no padding. */
struct source {
    char sha1[KW_SHA1_HEX], permissions[KW_SHA1_HEX];
    uint64_t changes;  /* registry version; both scripts exist while it is unchanged */
    uint64_t database; /* the selected one if the user has database rules, otherwise 0 */
    uint64_t commands; /* size of the command table */
    uint64_t guarded;  /* 1 if the node guard is added */
};

struct kw_restricted_script {
    struct source source;
    char sha1[KW_SHA1_HEX + 1]; /* of the rewritten script */
    struct kw_acl_approval approval;
};

static bool find_text(struct kw_scripts *scripts, const char *sha1, struct kw_str *text) {
    kw_str_append(text, "", 0);
    return kw_scripts_find(scripts, sha1, KW_SHA1_HEX, kw_scripts_sequence(scripts), text);
}

/* Without database rules, one rewritten script serves all databases. */
static unsigned acl_database(const struct kw_session *session) {
    return session->user->limits_databases ? session->pipeline.database : 0;
}

/* Returns true if the session's scripts are confined to one node although the database spans several. */
static bool is_confined(const struct kw_session *session) {
    const struct kw_worker *worker = session->worker;
    if (kw_server_limits(worker->server)->cross_slot && !kw_transaction_is_fenced(session)) return false;
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    return !(ns && kw_namespace_is_single_slot(ns)) && !(worker->topology && worker->topology->standalone);
}

/* Returns the results of the analysis for which a script gets a preamble, even if the user's permissions need none. */
static unsigned reasons_to_rewrite(const struct kw_session *session) {
    return KW_ANALYSIS_MISLEADS_WRAPPERS | (is_confined(session) ? KW_ANALYSIS_NODE_WIDE : 0);
}

bool kw_script_is_restricted(const struct kw_session *session, const struct kw_command *cmd) {
    struct kw_worker *worker = session->worker;
    enum kw_name_rule rule = kw_name_rule(cmd);
    if (!kw_name_rule_runs_script(rule)) return false;
    if (session->user->restricts_scripts) return true;
    unsigned effects = kw_current_script_effects(worker, cmd, worker->argv);
    if (!(effects & (KW_ANALYSIS_MISLEADS_WRAPPERS | KW_ANALYSIS_NODE_WIDE))) return false;
    if (rule != KW_NAMES_FUNCTION) return effects & reasons_to_rewrite(session);
    /* A function's globals are protected when it is turned into a script. */
    return effects & KW_ANALYSIS_NODE_WIDE && is_confined(session) && !kw_library_has(&worker->argv[1]);
}

/* Returns false if the preamble serves only to check the user's permissions. */
static bool add_preambles(const struct kw_session *session, const struct kw_arg *text, struct kw_str *out) {
    struct kw_str protected = {0};
    unsigned reasons =
        kw_script_protect_globals(text->data, text->len, false, &protected) & reasons_to_rewrite(session);
    kw_acl_preamble_add(session->user->restricts_scripts ? session->user : NULL, acl_database(session),
                        reasons & KW_ANALYSIS_NODE_WIDE, &(struct kw_arg){protected.data, protected.len}, out);
    kw_str_deinit(&protected);
    return reasons;
}

/* Returns the script's row, valid until the next call, or NULL if `text` is NULL and `sha1` is unknown. */
static const struct kw_restricted_script *find_row(struct kw_session *session, const char *sha1,
                                                   const struct kw_arg *text) {
    struct kw_worker *worker = session->worker;
    struct kw_scripts *scripts = worker->server->scripts;
    struct source source = {.changes = kw_scripts_changes(scripts), .commands = kw_command_count()};
    source.database = acl_database(session);
    size_t hash = source.database;
    source.guarded = is_confined(session);
    if (session->user->restricts_scripts) memcpy(source.permissions, session->user->permissions_sha1, KW_SHA1_HEX);
    for (size_t i = 0; i < KW_SHA1_HEX; i++) {
        source.sha1[i] = (char)tolower((unsigned char)sha1[i]);
        hash = hash * 31 + (unsigned char)(source.sha1[i] ^ source.permissions[i]);
    }
    if (!worker->scripts.restricted)
        worker->scripts.restricted = kw_calloc(CACHE_SIZE, sizeof(*worker->scripts.restricted));
    struct kw_restricted_script *row = &worker->scripts.restricted[hash % CACHE_SIZE];
    if (memcmp(&row->source, &source, sizeof(source)) == 0) return row;

    struct kw_str found = {0}, rewritten = {0};
    if (text) kw_scripts_register(scripts, text->data, text->len);
    /* Calls run the registry's text, which is not the client's if two scripts have the same SHA-1. */
    bool registered = find_text(scripts, sha1, &found), known = registered || text;
    if (known) {
        struct kw_arg script = registered ? (struct kw_arg){found.data, found.len} : *text;
        bool is_required = add_preambles(session, &script, &rewritten);
        (void)kw_scripts_add(scripts, rewritten.data, rewritten.len, row->sha1);
        row->source = source;
        row->approval = registered && session->user->restricts_scripts && !is_required
                            ? kw_acl_approve(session->user, acl_database(session), &script)
                            : (struct kw_acl_approval){0};
    }
    kw_str_deinit(&found);
    kw_str_deinit(&rewritten);
    return known ? row : NULL;
}

/* Returns true if the current call's script needs no preamble with these keys. */
static bool is_approved(const struct kw_session *session, const struct kw_restricted_script *row, size_t argc) {
    const struct kw_arg *argv = session->worker->argv;
    long long key_count;
    return row->approval.selectors && kw_script_numkeys_is_valid(&argv[2], argc) && kw_arg_int(&argv[2], &key_count) &&
           kw_acl_approval_covers(row->approval, session->user, argv + 3, (size_t)key_count);
}

/* Returns the SHA-1 of the script that the current call must run, without a NUL. */
static const char *choose_script(const struct kw_session *session, const struct kw_restricted_script *row,
                                 size_t argc) {
    return is_approved(session, row, argc) ? row->source.sha1 : row->sha1;
}

/* Writes the replacement for the call's first argument. Returns true if it is source code instead of a SHA-1. */
static bool replace_script(struct kw_session *session, const struct kw_command *cmd, size_t argc, struct kw_str *out) {
    const struct kw_arg *arg = &session->worker->argv[1];
    struct kw_scripts *scripts = session->worker->server->scripts;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) {
        char original_sha1[KW_SHA1_HEX + 1];
        kw_sha1_hex(arg->data, arg->len, original_sha1);
        const struct kw_restricted_script *row = find_row(session, original_sha1, arg);
        if (!find_text(scripts, choose_script(session, row, argc), out)) (void)add_preambles(session, arg, out);
        return true;
    }
    bool function = kw_name_rule(cmd) == KW_NAMES_FUNCTION;
    const char *sha1 = arg->len == KW_SHA1_HEX ? arg->data : NULL;
    if (function) sha1 = kw_functions_script(session->worker->scripts.functions, arg, scripts);
    const struct kw_restricted_script *row = sha1 ? find_row(session, sha1, NULL) : NULL;
    if (row) {
        kw_str_append(out, choose_script(session, row, argc), KW_SHA1_HEX);
        return false;
    }
    /* Raise the error from a script, so that it keeps its position in a transaction and argument errors come first. */
    kw_str_append_text(out, function ? kw_lua_wrappers_no_function : kw_lua_wrappers_no_script);
    return true;
}

bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                                struct kw_str *error) {
    static const char *const calls[2][2] = {{"evalsha", "evalsha_ro"}, {"eval", "eval_ro"}};
    struct kw_worker *worker = session->worker;
    struct kw_mapping mapping = {
        .worker = worker, .cmd = cmd, .argv = worker->argv, .argc = argc, .frame = frame, .out = out, .error = error};
    struct kw_str script = {0}, text = {0};
    const char *call = calls[replace_script(session, cmd, argc, &script)][!!(cmd->flags & KW_CMD_READONLY)];
    *out = (struct kw_mapped_command){0};
    kw_session_cold(session)->pipeline.restricted_scripts = true;
    kw_str_resp_array(&text, argc);
    kw_str_resp_text(&text, call);
    kw_str_resp_bulk(&text, script.data, script.len);
    kw_mapping_put_args(&mapping, 2, &text);
    kw_str_deinit(&script);
    bool ok = kw_mapping_replace(&mapping, kw_command_lookup(call, strlen(call)), &text);
    out->frame.original_cmd = NULL; /* a retry must use the rewritten command */
    if (!ok) kw_mapped_command_deinit(out);
    return ok;
}

void kw_restricted_scripts_free(struct kw_worker *worker) {
    kw_free(worker->scripts.restricted);
}

/* ---- replies */

static void restore_digest(const struct kw_worker *worker, char *error, size_t len) {
    static const char mark[] = " script: ";
    char *sha1 = memmem(error, len, mark, sizeof(mark) - 1);
    if (!sha1 || (size_t)(error + len - sha1) < sizeof(mark) + KW_SHA1_HEX) return;
    sha1 += sizeof(mark) - 1;
    for (size_t i = 0; worker->scripts.restricted && i < CACHE_SIZE; i++) {
        const struct kw_restricted_script *row = &worker->scripts.restricted[i];
        if (memcmp(row->sha1, sha1, KW_SHA1_HEX) == 0) memcpy(sha1, row->source.sha1, KW_SHA1_HEX);
    }
}

/* Moves one reply and translates it if it is an error. Returns false if out of memory. */
static bool move_reply(struct kw_session *session, struct kw_outq *to, struct kw_outq *from) {
    struct kw_pool *pool = session->worker->pool;
    char error[ERROR_MAX];
    size_t len = kw_element_bytes(from);
    kw_outq_peek(from, error, 1);
    if (len == 0 || len > sizeof(error) || error[0] != '-') return len && kw_outq_move_try(to, from, pool, len) == 0;
    kw_outq_peek(from, error, len);
    kw_outq_consume(from, pool, len);
    struct kw_str object = {0};
    enum kw_denial denial = kw_acl_preamble_take_denial(error, &len, &object);
    if (denial) kw_acl_log(session, &(struct kw_verdict){denial, {object.data, object.len}, 0}, true);
    kw_str_deinit(&object);
    restore_digest(session->worker, error, len);
    return kw_outq_copy_try(to, pool, error, len, ERROR_MAX) != NULL;
}

void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_pool *pool = pipeline->worker->pool;
    struct kw_outq translated = {0};
    char head[KW_RESP_HEADER_MAX];
    size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
    if (len == 0 || req->flags & KW_REQF_REPLYING) return;
    const char *header_end = req->skip_total && head[0] == '*' ? memchr(head, '\n', len) : NULL;
    if (!header_end && head[0] != '-') return;
    bool ok = !header_end || kw_outq_move_try(&translated, &req->reply, pool, (size_t)(header_end - head) + 1) == 0;
    while (ok && req->reply.bytes) ok = move_reply(kw_session_of(pipeline), &translated, &req->reply);
    kw_outq_clear(&req->reply, pool);
    kw_outq_splice(&req->reply, &translated);
    if (!ok) req->flags |= KW_REQF_CLOSE;
}
