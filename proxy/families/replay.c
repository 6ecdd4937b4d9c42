/* Resends withdrawn parts under their current names, and dispatches a withdrawn command again as the client sent it. */
#include "proxy/families/replay.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/client_command.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/order/gate.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/release.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/transaction.h"

static bool has_outdated_key(const struct kw_request *req) {
    struct kw_str text = {0};
    kw_frame_append_to(&req->frame, &text);
    struct kw_arg frames = {text.data, text.len}, *argv = NULL;
    bool is_outdated = false;
    for (size_t argc; !is_outdated && (argc = kw_request_parser_next_argv(&frames, &argv));) {
        const struct kw_command *cmd = kw_command_resolve(argv, argc);
        struct kw_key_positions keys;
        kw_command_keys_init(&keys);
        if (cmd) (void)kw_command_keys(cmd, argv, argc, &keys);
        for (unsigned i = 0; i < keys.count; i++) is_outdated |= kw_namespace_is_outdated(argv[keys.pos[i]]);
        kw_command_keys_deinit(&keys);
    }
    kw_free(argv);
    kw_str_deinit(&text);
    return is_outdated;
}

/* ---- Parts */

/* A part has only keys and values, and may now need several slots. */
static void resend_part(struct kw_worker *worker, struct kw_request *part) {
    KW_ASSERT(part->replay.is_withdrawn);
    struct kw_str frame = {0}, renamed = {0};
    struct kw_arg *argv = NULL;
    struct kw_plan plan;
    kw_frame_append_to(&part->frame, &frame);
    struct kw_arg rest = {frame.data, frame.len};
    if (part->parent->group->is_split && has_outdated_key(part)) {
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

static unsigned database_of(const struct kw_request *req) {
    return req->group ? req->group->database : req->plan.ns == KW_NAMESPACE_FAMILIES ? 0 : req->plan.ns;
}

static bool is_cross_slot(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_LOCAL;
}

static bool has_own_deadline(const struct kw_request *req) {
    return req->plan.cmd->flags & KW_CMD_BLOCKING && !req->plan.skipped_replies && req->blocking.until_us;
}

/* Runs a command that the client was already allowed to run. Returns false if it must wait. */
static bool run_command(struct kw_session *session, const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    struct kw_mapped_command command = {0};
    struct kw_str text = {0}, error = {0};
    struct kw_key_mapping mapping = {.worker = session->worker, .cmd = cmd, .out = &command, .error = &error};
    kw_resp_command_argv(&text, argv, argc);
    kw_str_clear(&session->worker->scratch);
    bool is_parsed = kw_key_mapping_replace(&mapping, cmd, &text);
    bool taken = !is_parsed || kw_dispatch_run_wrapped(session, cmd, &command.frame, command.argc);
    if (!is_parsed) kw_session_close(session);
    kw_key_mapping_end(&command);
    kw_str_deinit(&error);
    return taken;
}

/* Only the last command replies, which is the EXEC of a transaction. */
static bool run_commands(struct kw_session *session, const struct kw_request *req) {
    struct kw_str text = {0};
    unsigned database = req->replay.database;
    size_t first = 0;
    bool taken = true;
    kw_client_command_copy(req, &text);
    if (!kw_client_command_is_kept(req)) {
        database = database_of(req);
        first = kw_request_first_arg(req);
        /* The frame of a cross-slot transaction has no EXEC. */
        if (is_cross_slot(req) && req->plan.skipped_replies) kw_str_append_text(&text, KW_RESP_EXEC);
    }
    struct kw_arg rest = {text.data, text.len}, *argv = NULL;
    while (taken && !session->pipeline.closing) {
        size_t argc = kw_client_command_next(&rest, &database, &argv);
        if (argc == 0) break;
        kw_session_select(session, database);
        session->pipeline.reply_off = rest.len > 0 || req->delivery.is_silent;
        taken = run_command(session, argv + first, argc - first);
    }
    kw_transaction_discard(session);
    kw_free(argv);
    kw_str_deinit(&text);
    return taken;
}

/* Runs the commands in the state that the client had when it sent them, although it may have sent more since. */
static bool run_as_before(struct kw_session *session, const struct kw_request *req) {
    struct kw_pipeline *pipeline = &session->pipeline;
    const struct kw_session now = *session;
    session->transaction = NULL;
    pipeline->reply_skip = false;
    pipeline->caches = req->plan.flags & KW_REQF_CACHED;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_order_gate_note_exclusive_end(pipeline);
    session->is_replaying = true;
    bool taken = run_commands(session, req);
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
    if (!taken) kw_order_gate_apply(req);
    return taken;
}

/* Makes request-timeout count from the original request. Otherwise, each change of the families would restart it. */
static void inherit_start(struct kw_request *req, uint64_t start_us) {
    if (req->start_us > start_us) req->start_us = start_us;
    for (uint32_t i = 0; req->group && i < req->group->part_count; i++) inherit_start(req->group->parts[i], start_us);
}

/* The command runs with an empty queue, as if nothing had been sent after it. The rest is then attached again. */
static void replace_head(struct kw_session *session) {
    struct kw_pipeline *pipeline = &session->pipeline;
    struct kw_request *head = pipeline->queue_head, *rest = head, *tail = pipeline->queue_tail;
    pipeline->queue_head = pipeline->queue_tail = NULL;
    if (run_as_before(session, head) && !pipeline->closing) {
        bool blocks = head->plan.flags & KW_REQF_UNBOUNDED || has_own_deadline(head);
        if (pipeline->queue_tail && !blocks && !head->order.is_clock_stopped)
            inherit_start(pipeline->queue_tail, head->start_us);
        rest = head->queue_next;
        kw_request_release_unlinked(pipeline, head);
    }
    if (!rest) return;
    *(pipeline->queue_tail ? &pipeline->queue_tail->queue_next : &pipeline->queue_head) = rest;
    pipeline->queue_tail = tail;
    (void)kw_order_gate_awaits_earlier(pipeline);
    if (pipeline->closing)
        kw_request_release_all(pipeline);
    else if (pipeline->queue_head != head)
        kw_reply_queue_emit_ready(pipeline);
}

/* Returns false if the request's frame can be resent as it is. */
static bool must_map_again(const struct kw_request *req) {
    if (req->fence.kind == KW_FENCED_GATE_ONLY || req->attempt.is_streamed) return false;
    if (is_cross_slot(req) || req->group || req->plan.flags & KW_REQF_FCALL) return true;
    if (kw_request_is_watched_exec(req) && kw_watch_slot(req->pipeline) != req->plan.slot) return true;
    if (kw_request_is_watched_exec(req) && !req->replay.is_outdated) return false; /* only its watch was renewed */
    return (database_of(req) == 0 && req->plan.slot >= 0) || has_outdated_key(req);
}

static void replay_head(struct kw_session *session, struct kw_request *head) {
    if (has_own_deadline(head)) kw_blocking_begin(session->worker, head); /* deducts the time that it has waited */
    if (must_map_again(head))
        replace_head(session);
    else
        kw_order_queue_resume(head);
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
