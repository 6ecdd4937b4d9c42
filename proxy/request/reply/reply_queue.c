/*
 * Records statistics for completed requests and moves buffered replies to the client. Most requests have no buffered
 * reply, because link_events.c has written it directly to pipeline->out.
 */
#include "proxy/request/reply/reply_queue.h"

#include <string.h>

#include "base/clock.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"
#include "proxy/order/gate.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/order/split_read.h"
#include "proxy/request/scripts/script_call.h"

enum { STREAM_OUT_FROM = 64 * 1024, COPY_OUT_MAX = 1024 };

/* ---- Parts */

/* If any part of a request fails, the parent's reply is the most significant error. */

enum { WHY_MAX = 400 };

static struct kw_request *failed_part(const struct kw_request_group *group) {
    struct kw_request *cause = group->cause && group->cause->reply_type == '-' ? group->cause : NULL, *failed = NULL;
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_request *part = group->parts[i];
        if (part->reply_type != '-') continue;
        if (kw_request_has_error(part, "INDOUBT")) return part; /* it outranks any rejection: something may have run */
        if (!failed || (failed->order.must_fail && !part->order.must_fail)) failed = part; /* that one has followed */
    }
    return cause ? cause : failed;
}

/* Returns true if any part of a write has run. */
static bool is_partially_applied(const struct kw_request *parent) {
    const struct kw_request_group *group = parent->group;
    if (!parent->plan.cmd || !(parent->plan.cmd->flags & KW_CMD_WRITE)) return false;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (group->parts[i]->reply_type != '-') return true;
    }
    return false;
}

/* Copies the part's error to the parent. "Did not run" becomes INDOUBT if other parts have run. */
static void fail_parent(struct kw_worker *worker, struct kw_request *parent, struct kw_request *failed) {
    char why[WHY_MAX];
    size_t len = kw_outq_peek(&failed->reply, why, sizeof(why) - 1);
    why[len] = '\0';
    why[strcspn(why, "\r\n")] = '\0';
    char *claim = strstr(why, " Nothing was changed.");
    if ((!claim && !strstr(why, "did not run")) || !is_partially_applied(parent)) {
        kw_outq_splice(&parent->reply, &failed->reply);
        parent->reply_type = '-';
        return;
    }
    if (!claim) claim = strstr(why, " The command did not run.");
    if (claim) *claim = '\0';
    kw_request_reply_error(worker, parent, "INDOUBT The command ran on only some shards. Another shard failed with: %s",
                           why + 1);
}

void kw_reply_queue_cancel_group(struct kw_request_group *group) {
    for (uint32_t i = 0; i < group->part_count; i++) {
        group->parts[i]->start_us = KW_CLOCK_LONG_AGO;
        group->parts[i]->blocking.until_us = KW_CLOCK_LONG_AGO;
    }
}

/* Handles the first reply of a group that needs only one. ERR is a verdict on the command, such as a syntax error. */
static void note_answer(struct kw_worker *worker, struct kw_request_group *group, struct kw_request *part) {
    bool failed = part->reply_type == '-';
    if (failed && !kw_request_has_error(part, "ERR")) return;
    if (failed) group->cause = part;
    group->is_answered = true;
    uint64_t start_us = kw_worker_now_us(worker) + KW_UNRESPONSIVE_US - kw_request_timeout_us(worker);
    for (uint32_t i = 0; i < group->part_count; i++) group->parts[i]->start_us = start_us;
}

/* Frees the failed parts, unless all have failed. */
static void remove_failed_parts(struct kw_worker *worker, struct kw_request_group *group) {
    uint32_t kept = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_request *part = group->parts[i];
        if (part->reply_type == '-') continue;
        group->parts[i] = group->parts[kept];
        group->parts[kept++] = part;
    }
    if (kept == 0) return;
    group->cause = NULL;
    group->is_partial = kept < group->part_count;
    while (group->part_count > kept) kw_request_free(worker, group->parts[--group->part_count]);
}

/* Completes a part. The last one merges the replies and completes the parent. */
static KW_NOINLINE void complete_part(struct kw_worker *worker, struct kw_request *part) {
    struct kw_request *parent = part->parent;
    struct kw_request_group *group = parent->group;
    KW_ASSERT(group->pending > 0);
    if (KW_UNLIKELY(part->plan.flags & KW_REQF_UNBOUNDED && part->reply_type == '-') && !group->cause) {
        group->cause = part;
        kw_reply_queue_cancel_group(group);
    }
    if (KW_UNLIKELY(group->needs_one) && !group->is_answered) note_answer(worker, group, part);
    if (--group->pending > 0 || kw_order_split_read_try_restart(parent)) return;
    struct kw_pipeline *pipeline = parent->pipeline;
    bool may_span_move = parent->replay.is_outdated;
    for (uint32_t i = 0; i < group->part_count; i++) {
        may_span_move |= group->parts[i]->order.was_rejected && !group->is_survey;
        if (pipeline) pipeline->held_bytes -= group->parts[i]->reply.bytes;
        group->parts[i]->pipeline = NULL;
    }
    if (group->needs_one) remove_failed_parts(worker, group);
    struct kw_request *failed = group->tolerant ? NULL : failed_part(group);
    if (KW_UNLIKELY(may_span_move) && pipeline && !failed_part(group) && kw_request_is_listing(parent)) {
        kw_order_retry_plan_again(parent);
        return;
    }
    parent->pipeline = NULL; /* so that the reply's bytes are counted only once, below */
    if (failed) fail_parent(worker, parent, failed);
    bool complete = failed || group->merge(worker, parent);
    parent->pipeline = pipeline;
    if (!complete) return;
    if (parent->pipeline) parent->pipeline->held_bytes += parent->reply.bytes;
    kw_reply_queue_complete(worker, parent);
}

/* ---- Completing and emitting */

static KW_INLINE void record_stats(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_command *cmd = req->plan.cmd;
    if (KW_UNLIKELY(!cmd || (req->plan.flags & KW_REQF_LOCAL))) return;
    uint64_t total_us = kw_worker_now_us(worker) - req->start_us;
    bool failed = req->reply_type == '-';
    kw_stats_time(&worker->stats, cmd, total_us);
    kw_stats_command(&worker->stats, cmd, total_us, failed);
    if (KW_UNLIKELY(failed)) kw_worker_count_failed_request(worker, req);
    if (KW_UNLIKELY(req->plan.flags & KW_REQF_SCRIPT)) kw_script_call_count(worker, req);
    kw_slowlog_observe(worker, req, total_us);
}

KW_INLINE void kw_reply_queue_complete_inline(struct kw_worker *worker, struct kw_request *req) {
    kw_request_set_state(req, KW_REQ_DONE);
    if (req->parent) {
        complete_part(worker, req);
        return;
    }
    record_stats(worker, req);
    struct kw_pipeline *pipeline = req->pipeline;
    if (KW_UNLIKELY(!pipeline)) {
        kw_request_free(worker, req);
        return;
    }
    if (pipeline->queue_head == req) kw_reply_queue_emit_ready(pipeline);
}

KW_NOINLINE void kw_reply_queue_complete(struct kw_worker *worker, struct kw_request *req) {
    kw_reply_queue_complete_inline(worker, req);
}

void kw_reply_queue_complete_active(struct kw_worker *worker, struct kw_request *req) {
    bool has_run = req->state == KW_REQ_REPLICATING; /* so its error may be its own */
    if (req->reply_type == '-' && !has_run && !req->delivery.is_own_error) kw_order_push_fail_waiting(req);
    kw_order_queue_remove(req);
    kw_reply_queue_complete(worker, req);
}

/* Updates the average size of the client's replies, which limits how many requests it has in flight. */
static KW_INLINE void update_reply_avg(struct kw_pipeline *pipeline, uint32_t bytes) {
    int64_t avg = pipeline->reply_avg;
    avg += ((int64_t)bytes - avg) / 8;
    pipeline->reply_avg = (uint32_t)avg;
}

/* Moves the reply to the output of a client with uncommon state, or of a request whose end changes that state. */
static KW_NOINLINE void emit_special(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_pool *pool = pipeline->worker->pool;
    if (pipeline->tracking) kw_features.tracking_reply(pipeline, req);
    kw_reply_queue_user.leaving(pipeline, req);
    if (req->delivery.is_silent) kw_outq_clear(&req->reply, pool);
    if (pipeline->cold && pipeline->cold->restricted_scripts) kw_features.script_reply(pipeline, req);
    if (pipeline->cold && pipeline->cold->capture) kw_outq_splice(pipeline->cold->capture, &req->reply);
    kw_outq_splice_or_copy(&pipeline->out, &req->reply, pool, COPY_OUT_MAX);
    if (pipeline->cold && !pipeline->cold->capture) kw_outq_splice(&pipeline->out, &pipeline->cold->pushes);
    if (req->delivery.closes_client) pipeline->close_after_reply = true;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_order_gate_note_exclusive_end(pipeline);
}

static KW_INLINE void dequeue(struct kw_pipeline *pipeline, const struct kw_request *req) {
    size_t held = req->reply.bytes;
    pipeline->queue_head = req->queue_next;
    if (!pipeline->queue_head) pipeline->queue_tail = NULL;
    pipeline->inflight--;
    pipeline->held_bytes -= held;
    update_reply_avg(pipeline, req->delivery.sent_bytes + (uint32_t)held);
}

static KW_NOINLINE bool cuts_off(struct kw_pipeline *pipeline, const struct kw_request *req) {
    char error[WHY_MAX];
    if (kw_pipeline_is_cut_off(pipeline)) return true;
    if (req->delivery.is_own_error || req->delivery.is_silent) return false;
    return kw_pipeline_client.cuts_off(pipeline, error, kw_outq_peek(&req->reply, error, sizeof(error)));
}

static KW_INLINE bool is_special(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (req->delivery.is_silent || req->delivery.closes_client) return true;
    return req->plan.flags & (KW_REQF_EXCLUSIVE | KW_REQF_WATCH) || pipeline->cold;
}

/* Returns false if the reply stays in the queue until its client is closed. */
static KW_INLINE bool emit_request(struct kw_worker *worker, struct kw_pipeline *pipeline, struct kw_request *req) {
    if (KW_UNLIKELY(req->reply_type == '-') && cuts_off(pipeline, req)) return false;
    dequeue(pipeline, req);
    if (KW_UNLIKELY(is_special(pipeline, req))) {
        emit_special(pipeline, req);
    } else {
        kw_outq_splice_or_copy(&pipeline->out, &req->reply, worker->pool, COPY_OUT_MAX);
    }
    kw_request_free(worker, req);
    if (!pipeline->queue_head) kw_order_gate_note_idle(pipeline);
    return true;
}

KW_NOINLINE void kw_reply_queue_emit_ready(struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    struct kw_request *req = pipeline->queue_head;
    while (req && req->state == KW_REQ_DONE && emit_request(worker, pipeline, req)) req = pipeline->queue_head;
    /* Stream a large reply as it arrives once it is next in order. */
    if (req && KW_UNLIKELY(req->reply.bytes >= STREAM_OUT_FROM) && req->state == KW_REQ_INFLIGHT && !req->group &&
        req->reply_type != '-' && !kw_request_needs_entire_reply(req)) {
        req->delivery.has_started = true;
        req->delivery.sent_bytes += (uint32_t)req->reply.bytes;
        pipeline->held_bytes -= req->reply.bytes;
        if (req->delivery.is_silent) kw_outq_clear(&req->reply, pipeline->worker->pool);
        kw_outq_splice(&pipeline->out, &req->reply);
    }
    kw_pipeline_wake(pipeline);
}

void kw_reply_queue_fail_out_of_memory(struct kw_worker *worker, struct kw_request *req) {
    kw_request_reply_error(worker, req, "ERR out of memory");
    kw_reply_queue_complete(worker, req);
}
