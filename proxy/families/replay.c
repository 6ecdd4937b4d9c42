/* Recovers the client's command from the frame that was sent, so that no other request pays for a copy. */
#include "proxy/families/replay.h"

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/original_args.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/locks/fenced_command.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/release.h"
#include "proxy/request/reply_queue.h"
#include "proxy/request/watch.h"
#include "proxy/session/transaction.h"

static void copy_frame(const struct kw_request *req, struct kw_str *out) {
    struct kw_arg first = kw_frame_chunk(&req->frame);
    kw_str_append(out, first.data, first.len);
    kw_outq_append_to(&req->frame.rest, 0, out);
}

static void find_keys(const struct kw_arg *argv, size_t argc, struct kw_key_positions *keys) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    kw_command_keys_init(keys);
    if (cmd) (void)kw_command_keys(cmd, argv, argc, keys);
}

static bool has_outdated_key(const struct kw_str *text) {
    struct kw_arg frames = {text->data, text->len}, *argv = NULL;
    bool is_outdated = false;
    for (size_t argc; !is_outdated && (argc = kw_request_parser_next_argv(&frames, &argv));) {
        struct kw_key_positions keys;
        find_keys(argv, argc, &keys);
        for (unsigned i = 0; i < keys.count; i++) is_outdated |= kw_namespace_is_outdated(argv[keys.pos[i]]);
        kw_command_keys_deinit(&keys);
    }
    kw_free(argv);
    return is_outdated;
}

/* ---- Parts */

/* A part has only keys and values, and may now need several slots. */
static void resend_part(struct kw_worker *worker, struct kw_request *part) {
    KW_ASSERT(part->replay.is_withdrawn);
    struct kw_str frame = {0}, renamed = {0};
    struct kw_arg *argv = NULL;
    struct kw_plan plan;
    copy_frame(part, &frame);
    struct kw_arg rest = {frame.data, frame.len};
    if (part->parent->group->is_split && has_outdated_key(&frame)) {
        size_t argc = kw_request_parser_next_argv(&rest, &argv);
        kw_str_resp_array(&renamed, argc);
        for (size_t i = 0; i < argc; i++) {
            if (i == 0 || (i - 1) % (size_t)part->plan.cmd->key_step)
                kw_str_resp_bulk(&renamed, argv[i].data, argv[i].len);
            else
                kw_namespace_append_current(argv[i], &renamed);
        }
        rest = (struct kw_arg){renamed.data, renamed.len};
        (void)kw_request_parser_next_argv(&rest, &argv);
        kw_planner_plan(worker->planner, part->plan.cmd, argv, argc, &plan);
        kw_fan_out_split_again(part, &plan, argv, (struct kw_arg){renamed.data, renamed.len});
    } else {
        kw_order_queue_resume(part);
    }
    kw_free(argv);
    kw_str_deinit(&frame);
    kw_str_deinit(&renamed);
}

/* Appends pointers to the withdrawn parts. Sending the last one may free them all. */
static void list_withdrawn(const struct kw_request_group *group, struct kw_str *out) {
    for (struct kw_request *const *part = group->parts; part < group->parts + group->part_count; part++) {
        if ((*part)->group) list_withdrawn((*part)->group, out);
        if ((*part)->replay.is_withdrawn) kw_str_append(out, (const void *)part, sizeof(struct kw_request *));
    }
}

/* ---- Commands */

/* A request's commands, as they were sent. */
struct sent {
    const struct kw_request *req;
    struct kw_str frames;
    struct kw_args fenced_prefix; /* the words to put in front of each command, or none */
};

static unsigned database_of(const struct kw_request *req) {
    return req->group ? req->group->database : req->plan.ns == KW_NAMESPACE_FAMILIES ? 0 : req->plan.ns;
}

static bool has_own_deadline(const struct kw_request *req) {
    return req->plan.cmd->flags & KW_CMD_BLOCKING && !req->plan.skipped_replies && req->blocking.until_us;
}

/*
 * Outside database 0, a script that can use keys gets its database's prefix (lua/rewrite/keyspace_preamble.h). If it
 * has no keys, that is one of its last two arguments.
 */
static unsigned database_of_keyless_script(const struct kw_arg *argv, size_t argc) {
    for (size_t i = argc - 1; i >= 3 && i + 2 >= argc; i--) {
        unsigned database = kw_namespace_database_of(argv[i].data, argv[i].len);
        if (database && kw_arg_equals(argv[i], kw_namespace_get(database)->tag)) return database;
    }
    return 0;
}

/* Only the first key counts. The second key of MOVE or COPY can be in the database that it writes to. */
static unsigned database_of_queued(const struct kw_request *req, const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    unsigned database = database_of(req);
    struct kw_key_positions keys;
    find_keys(argv, argc, &keys);
    if (keys.count > 0)
        database = kw_namespace_database_of(argv[keys.pos[0]].data, argv[keys.pos[0]].len);
    else if (cmd && kw_command_runs_script(cmd))
        database = database_of_keyless_script(argv, argc);
    kw_command_keys_deinit(&keys);
    return database;
}

/* Selects the database of a command, and returns the namespace of its names. A transaction can have several. */
static unsigned select_database(struct kw_session *session, const struct kw_request *req, const struct kw_arg *argv,
                                size_t argc) {
    bool may_have_several = req->plan.skipped_replies && database_of(req);
    kw_session_select(session, may_have_several ? database_of_queued(req, argv, argc) : database_of(req));
    return req->has_call ? 0 : database_of(req) ? session->pipeline.ns : req->plan.ns;
}

/* Runs a command that the client was already allowed to run. Returns false if it must wait. */
static bool run_original(struct kw_session *session, const struct sent *sent, const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_original_args original;
    struct kw_mapped_command command = {0};
    struct kw_str text = {0}, error = {0};
    kw_original_args_init(&original, worker->scripts.cache, select_database(session, sent->req, argv, argc), argv,
                          argc);
    const struct kw_command *cmd = kw_command_resolve(original.argv, original.argc);
    if (!kw_original_args_are_complete(&original, worker->scripts.cache)) {
        kw_original_args_deinit(&original);
        return kw_admission_fail(session, cmd,
                                 "TRYAGAIN The key families changed while this script was waiting, and the proxy no "
                                 "longer has it in its cache. It has not run. Send it again.");
    }
    size_t words = cmd->traits & KW_TRAIT_MULTI_NOW ? 0 : sent->fenced_prefix.argc;
    if (words) cmd = kw_command_resolve(sent->fenced_prefix.argv, words);
    struct kw_key_mapping mapping = {.worker = worker, .cmd = cmd, .out = &command, .error = &error};
    kw_str_resp_array(&text, words + original.argc);
    kw_resp_command_append_args(&text, sent->fenced_prefix.argv, words);
    kw_resp_command_append_args(&text, original.argv, original.argc);
    kw_original_args_deinit(&original);
    kw_str_clear(&worker->scratch);
    bool is_parsed = kw_key_mapping_replace(&mapping, cmd, &text);
    bool taken = !is_parsed || kw_dispatch_run_wrapped(session, cmd, &command.frame, command.argc);
    if (!is_parsed) kw_session_close(session);
    kw_key_mapping_end(&command);
    kw_str_deinit(&error);
    return taken;
}

/* Only the last command replies, which is the EXEC of a transaction. */
static bool run_frames(struct kw_session *session, const struct sent *sent) {
    const struct kw_request *req = sent->req;
    struct kw_arg frames = {sent->frames.data, sent->frames.len};
    size_t first = kw_request_first_arg(req);
    struct kw_arg *argv = NULL;
    bool taken = true;
    for (size_t argc; taken && !session->pipeline.closing && (argc = kw_request_parser_next_argv(&frames, &argv));) {
        session->pipeline.reply_off = frames.len > 0 || req->delivery.is_silent;
        taken = run_original(session, sent, argv + first, argc - first);
    }
    kw_transaction_discard(session);
    kw_free(argv);
    return taken;
}

/* Runs the frames in the state that the client had when it sent them, although it may have sent more since. */
static bool run_as_before(struct kw_session *session, const struct sent *sent) {
    const struct kw_request *req = sent->req;
    struct kw_pipeline *pipeline = &session->pipeline;
    const struct kw_session now = *session;
    session->transaction = NULL;
    pipeline->reply_skip = false;
    pipeline->caches = req->plan.flags & KW_REQF_CACHED;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) pipeline->hold = false;
    session->is_replaying = true;
    bool taken = run_frames(session, sent);
    session->is_replaying = false;
    if (taken && now.cold && now.cold->pipeline.capture && pipeline->queue_head)
        pipeline->queue_head->delivery.is_buffered = true;
    kw_session_select(session, now.pipeline.database);
    session->transaction = now.transaction;
    session->queued_write = now.queued_write;
    session->permissions_changed = now.permissions_changed;
    pipeline->reply_off = now.pipeline.reply_off;
    pipeline->reply_skip = now.pipeline.reply_skip;
    pipeline->caches = now.pipeline.caches;
    if (!taken) pipeline->hold = now.pipeline.hold;
    return taken;
}

/* Makes request-timeout count from the original request. Otherwise, each change of the families would restart it. */
static void inherit_start(struct kw_request *req, uint64_t start_us) {
    if (req->start_us > start_us) req->start_us = start_us;
    for (uint32_t i = 0; req->group && i < req->group->part_count; i++) inherit_start(req->group->parts[i], start_us);
}

/* The command runs with an empty queue, as if nothing had been sent after it. The rest is then attached again. */
static void replace_head(struct kw_session *session, const struct sent *sent) {
    struct kw_pipeline *pipeline = &session->pipeline;
    struct kw_request *head = pipeline->queue_head, *rest = head, *tail = pipeline->queue_tail;
    KW_ASSERT(head == sent->req);
    pipeline->queue_head = pipeline->queue_tail = NULL;
    if (run_as_before(session, sent) && !pipeline->closing) {
        bool blocks = head->plan.flags & KW_REQF_UNBOUNDED || has_own_deadline(head);
        if (pipeline->queue_tail && !blocks) inherit_start(pipeline->queue_tail, head->start_us);
        rest = head->queue_next;
        kw_request_release_unlinked(pipeline, head);
    }
    if (!rest) return;
    *(pipeline->queue_tail ? &pipeline->queue_tail->queue_next : &pipeline->queue_head) = rest;
    pipeline->queue_tail = tail;
    pipeline->wait_idle = true;
    if (pipeline->closing)
        kw_request_release_all(pipeline);
    else if (pipeline->queue_head != head)
        kw_reply_queue_emit_ready(pipeline);
}

/* Returns true if the request must be mapped again. */
static bool read_sent(struct kw_worker *worker, struct kw_request *req, struct sent *sent) {
    if (req->fence.kind == KW_FENCED_GATE_ONLY || req->attempt.is_streamed) return false;
    if (has_own_deadline(req)) kw_blocking_begin(worker, req); /* deducts the time that it has waited */
    if (req->fence.kind)
        kw_fenced_command_restore(req, &sent->fenced_prefix, &sent->frames);
    else
        copy_frame(req, &sent->frames);
    bool is_cross_slot = req->plan.flags & KW_REQF_LOCAL;
    if (is_cross_slot && req->plan.skipped_replies) kw_str_append_text(&sent->frames, KW_RESP_EXEC);
    if (is_cross_slot || req->group) return true;
    if (kw_request_is_watched_exec(req) && kw_watch_slot(req->pipeline) != req->plan.slot) return true;
    if (kw_request_is_watched_exec(req) && !req->replay.is_outdated) return false; /* only its watch was renewed */
    return (database_of(req) == 0 && req->plan.slot >= 0) || has_outdated_key(&sent->frames);
}

static void replay_head(struct kw_session *session, struct kw_request *head) {
    struct sent sent = {.req = head};
    if (read_sent(session->worker, head, &sent))
        replace_head(session, &sent);
    else
        kw_order_queue_resume(head);
    kw_str_deinit(&sent.frames);
    kw_args_deinit(&sent.fenced_prefix);
}

void kw_family_replay_withdrawn(struct kw_session *session) {
    KW_ASSERT(session->pipeline.has_outdated && !session->pipeline.closing);
    struct kw_request *head = session->pipeline.queue_head;
    struct kw_str parts = {0};
    session->pipeline.has_outdated = head != NULL;
    if (!head || session->wait_script || session->wait_unpause) return;
    if (head->group) list_withdrawn(head->group, &parts);
    if (head->replay.is_withdrawn || (parts.len && kw_request_is_listing(head))) {
        replay_head(session, head);
    } else {
        for (size_t i = 0; i < parts.len / sizeof(struct kw_request *); i++)
            resend_part(session->worker, ((struct kw_request **)parts.data)[i]);
    }
    kw_str_deinit(&parts);
}
