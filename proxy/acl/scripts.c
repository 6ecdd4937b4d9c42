/* See scripts.h. Each worker remembers the last texts that it has made, in a table of fixed size. */
#include "proxy/acl/scripts.h"

#include <ctype.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/library/library.h"
#include "lua/registry/functions.h"
#include "lua/registry/scripts.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/analysis.h"
#include "lua/scripts/embedded.h"
#include "proxy/acl/access.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/request/elements.h"
#include "proxy/request/script_reach.h"
#include "proxy/session/session.h"
#include "proxy/txn/multi.h"

enum { ROWS = 1024, ERROR_MAX = 4096 };

/* What the text with the line is made from. It is compared as bytes, and has no padding. */
struct source {
    char sha1[KW_SHA1_HEX], rights[KW_SHA1_HEX];
    uint64_t changes;  /* of the registry, which has both texts as long as this stays */
    uint64_t database; /* the selected one if the user has database rules, otherwise 0 */
    uint64_t commands; /* how many were known */
    uint64_t guarded;  /* 1: it has the node guard */
};

struct kw_restricted_script {
    struct source source;
    char sha1[KW_SHA1_HEX + 1]; /* with the line */
};

static bool find_text(struct kw_scripts *scripts, const char *sha1, struct kw_str *text) {
    kw_str_append(text, "", 0);
    return kw_scripts_find(scripts, sha1, KW_SHA1_HEX, kw_scripts_moment(scripts), text);
}

/* Without database rules, one text serves all databases. */
static unsigned database_for_rights(const struct kw_session *session) {
    return session->user->limits_databases ? session->pipeline.database : 0;
}

/* Returns true if the session's scripts stay on one node although their database does not. */
static bool is_confined(const struct kw_session *session) {
    const struct kw_worker *worker = session->worker;
    if (kw_server_limits(worker->server)->cross_slot && !kw_transaction_is_fenced(session)) return false;
    const struct kw_space *space = kw_space_of(session->pipeline.space);
    return !(space && kw_space_is_whole(space)) && !(worker->topology && worker->topology->standalone);
}

bool kw_script_is_restricted(const struct kw_session *session, const struct kw_command *cmd) {
    struct kw_worker *worker = session->worker;
    if (!(session->user->restricts_scripts || is_confined(session)) || !kw_name_rule_runs_script(kw_name_rule(cmd)))
        return false;
    if (session->user->restricts_scripts) return true;
    if (kw_name_rule(cmd) == KW_NAMES_FUNCTION && kw_library_has(&worker->argv[1])) return false;
    return kw_script_texts_effects(worker, cmd, worker->argv) & KW_REACH_NODE;
}

/* The guard comes first, so that the user's permissions are checked before it. */
static void add_lines(const struct kw_session *session, const struct kw_arg *text, struct kw_str *out) {
    struct kw_str checked = {0};
    kw_str_append(&checked, "", 0);
    if (session->user->restricts_scripts) {
        kw_rights_add_line(session->user, database_for_rights(session), text, &checked);
    } else {
        kw_str_append(&checked, text->data, text->len);
    }
    if (is_confined(session) && kw_script_side_effects(text->data, text->len) & KW_REACH_NODE) {
        kw_node_guard_add(&(struct kw_arg){checked.data, checked.len}, out);
    } else {
        kw_str_append(out, checked.data, checked.len);
    }
    kw_str_deinit(&checked);
}

/* The SHA-1 of the script with its line; borrowed until the next call. NULL: `text` is, and the script is unknown. */
static const char *digest_with_line(struct kw_session *session, const char *sha1, const struct kw_arg *text) {
    struct kw_worker *worker = session->worker;
    struct kw_scripts *scripts = worker->server->scripts;
    struct source source = {.changes = kw_scripts_changes(scripts), .commands = kw_command_count()};
    source.database = database_for_rights(session);
    size_t place = source.database;
    source.guarded = is_confined(session);
    if (session->user->restricts_scripts) memcpy(source.rights, session->user->rights, KW_SHA1_HEX);
    for (size_t i = 0; i < KW_SHA1_HEX; i++) {
        source.sha1[i] = (char)tolower((unsigned char)sha1[i]);
        place = place * 31 + (unsigned char)(source.sha1[i] ^ source.rights[i]);
    }
    if (!worker->scripts.restricted) worker->scripts.restricted = kw_calloc(ROWS, sizeof(*worker->scripts.restricted));
    struct kw_restricted_script *row = &worker->scripts.restricted[place % ROWS];
    if (memcmp(&row->source, &source, sizeof(source)) == 0) return row->sha1;

    struct kw_str found = {0}, lined = {0};
    bool known = text || find_text(scripts, sha1, &found);
    if (text) kw_scripts_remember(scripts, text->data, text->len);
    if (known) {
        add_lines(session, text ? text : &(struct kw_arg){found.data, found.len}, &lined);
        (void)kw_scripts_add(scripts, lined.data, lined.len, row->sha1);
        row->source = source;
    }
    kw_str_deinit(&found);
    kw_str_deinit(&lined);
    return known ? row->sha1 : NULL;
}

/* Writes what stands in place of the call's first argument. True: it is a text, and no SHA-1. */
static bool replace_script(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *word,
                           struct kw_str *out) {
    struct kw_scripts *scripts = session->worker->server->scripts;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) {
        char own[KW_SHA1_HEX + 1];
        kw_sha1_hex(word->data, word->len, own);
        if (!find_text(scripts, digest_with_line(session, own, word), out)) add_lines(session, word, out);
        return true;
    }
    bool function = kw_name_rule(cmd) == KW_NAMES_FUNCTION;
    const char *sha1 = word->len == KW_SHA1_HEX ? word->data : NULL;
    if (function) sha1 = kw_functions_script(session->worker->scripts.functions, word, scripts);
    if (sha1) sha1 = digest_with_line(session, sha1, NULL);
    /* The error comes by a script, so that it has its place in a transaction, and wrong arguments are told first. */
    kw_str_append_text(out, sha1 ? sha1 : function ? kw_lua_wrappers_no_function : kw_lua_wrappers_no_script);
    return !sha1;
}

bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_named_command *out,
                                struct kw_str *error) {
    static const char *const calls[2][2] = {{"evalsha", "evalsha_ro"}, {"eval", "eval_ro"}};
    struct kw_worker *worker = session->worker;
    struct kw_mapping mapping = {
        .worker = worker, .cmd = cmd, .argv = worker->argv, .argc = argc, .frame = frame, .out = out, .error = error};
    struct kw_str script = {0}, text = {0};
    const char *call = calls[replace_script(session, cmd, &worker->argv[1], &script)][!!(cmd->flags & KW_CMD_READONLY)];
    *out = (struct kw_named_command){0};
    kw_session_rare(session)->of_pipeline.restricted_scripts = true;
    kw_str_resp_array(&text, argc);
    kw_str_resp_text(&text, call);
    kw_str_resp_bulk(&text, script.data, script.len);
    kw_mapping_put_args(&mapping, 2, &text);
    kw_str_deinit(&script);
    bool good = kw_mapping_replace(&mapping, kw_command_lookup(call, strlen(call)), &text);
    out->frame.as = NULL; /* it must be sent again as what it is now */
    if (!good) kw_named_command_end(out);
    return good;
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
    for (size_t i = 0; worker->scripts.restricted && i < ROWS; i++) {
        const struct kw_restricted_script *row = &worker->scripts.restricted[i];
        if (memcmp(row->sha1, sha1, KW_SHA1_HEX) == 0) memcpy(sha1, row->source.sha1, KW_SHA1_HEX);
    }
}

/* Moves one reply. False: memory is gone. */
static bool move_reply(struct kw_session *session, struct kw_outq *to, struct kw_outq *from) {
    struct kw_pool *pool = session->worker->pool;
    char error[ERROR_MAX];
    size_t len = kw_element_bytes(from);
    kw_outq_peek(from, error, 1);
    if (len == 0 || len > sizeof(error) || error[0] != '-') return len && kw_outq_move_try(to, from, pool, len) == 0;
    kw_outq_peek(from, error, len);
    kw_outq_consume(from, pool, len);
    struct kw_str object = {0};
    enum kw_denial denial = kw_rights_take_note(error, &len, &object);
    if (denial) kw_acl_log(session, &(struct kw_verdict){denial, {object.data, object.len}, 0}, true);
    kw_str_deinit(&object);
    restore_digest(session->worker, error, len);
    return kw_outq_copy_try(to, pool, error, len, ERROR_MAX) != NULL;
}

void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_pool *pool = pipeline->worker->pool;
    struct kw_outq mended = {0};
    char head[KW_RESP_HEADER_MAX];
    size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
    if (len == 0 || req->flags & KW_REQF_REPLYING) return;
    const char *header_end = req->skip_total && head[0] == '*' ? memchr(head, '\n', len) : NULL;
    if (!header_end && head[0] != '-') return;
    bool good = !header_end || kw_outq_move_try(&mended, &req->reply, pool, (size_t)(header_end - head) + 1) == 0;
    while (good && req->reply.bytes) good = move_reply(kw_session_of(pipeline), &mended, &req->reply);
    kw_outq_clear(&req->reply, pool);
    kw_outq_splice(&req->reply, &mended);
    if (!good) req->flags |= KW_REQF_CLOSE;
}
