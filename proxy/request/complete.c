/*
 * Records statistics for completed requests and moves buffered replies to the client. Most requests have no buffered
 * reply, because reply.c has written it directly to pipeline->out.
 */
#include "proxy/request/complete.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"
#include "proxy/request/active.h"
#include "proxy/request/group.h"
#include "proxy/request/script_count.h"
#include "proxy/request/watch.h"

enum { STREAM_OUT_FROM = 64 * 1024, COPY_OUT_MAX = 1024 };

void kw_request_enqueue(struct kw_pipeline *pipeline, struct kw_request *req) {
    /* This request must not overtake a read that waits to be coalesced. */
    if (pipeline->queue_tail && KW_UNLIKELY(pipeline->queue_tail->state == KW_REQ_COALESCED))
        kw_pipeline_client.send_alone(pipeline->queue_tail);
    req->pipeline = pipeline;
    if (KW_UNLIKELY(pipeline->reply_off || pipeline->reply_skip)) req->flags |= KW_REQF_SILENT;
    if (KW_UNLIKELY(pipeline->resp3)) req->flags |= KW_REQF_RESP3;
    if (KW_UNLIKELY(pipeline->tracking)) {
        static const uint32_t caching_flags[] = {0, KW_REQF_CACHING_YES, KW_REQF_CACHING_NO};
        req->flags |= caching_flags[pipeline->caching];
    }
    if (pipeline->queue_tail) {
        pipeline->queue_tail->queue_next = req;
    } else {
        pipeline->queue_head = req;
    }
    pipeline->queue_tail = req;
    pipeline->inflight++;
}

static void record_stats(struct kw_worker *worker, struct kw_request *req) {
    if (!req->cmd || (req->flags & KW_REQF_LOCAL)) return;
    uint64_t total_us = kw_worker_now_us(worker) - req->start_us;
    kw_stats_command(&worker->stats, req->cmd, total_us, req->reply_type == '-');
    kw_stats_time(&worker->stats, req->cmd, total_us);
    if (KW_UNLIKELY(req->reply_type == '-')) {
        char head[64];
        size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
        if (len) kw_stats_error(&worker->stats, head, len);
    }
    if (KW_UNLIKELY(req->flags & KW_REQF_SCRIPT)) kw_script_count(worker, req);
    kw_slowlog_observe(worker, req, total_us);
}

void kw_request_complete(struct kw_worker *worker, struct kw_request *req) {
    kw_request_set_state(req, KW_REQ_DONE);
    if (req->parent) {
        kw_group_part_done(worker, req);
        return;
    }
    record_stats(worker, req);
    struct kw_pipeline *pipeline = req->pipeline;
    if (!pipeline) {
        kw_request_free(worker, req);
        return;
    }
    if (pipeline->queue_head == req) kw_request_emit_ready(pipeline);
}

void kw_request_complete_active(struct kw_worker *worker, struct kw_request *req) {
    kw_dispatch_remove(req);
    kw_request_complete(worker, req);
}

/* Updates the average size of the client's replies, which limits how many requests it has in flight. */
static void update_reply_avg(struct kw_pipeline *pipeline, uint32_t bytes) {
    int64_t avg = pipeline->reply_avg;
    avg += ((int64_t)bytes - avg) / 8;
    pipeline->reply_avg = (uint32_t)avg;
}

/* Moves the reply to the client's output. A small one is coalesced with the previous segment. */
static inline void move_reply(struct kw_pipeline *pipeline, struct kw_request *req) {
    const struct kw_seg *seg = req->reply.head;
    struct kw_pool *pool = pipeline->worker->pool;
    bool small = seg && seg == req->reply.tail && seg->len <= COPY_OUT_MAX && pipeline->out.tail;
    if (small && kw_outq_add_try(&pipeline->out, pool, seg->chunk, seg->off, seg->len) == 0) {
        kw_outq_clear(&req->reply, pool);
    } else {
        kw_outq_splice(&pipeline->out, &req->reply);
    }
}

static void emit_request(struct kw_pipeline *pipeline, struct kw_request *req) {
    pipeline->queue_head = req->queue_next;
    if (!pipeline->queue_head) pipeline->queue_tail = NULL;
    pipeline->inflight--;
    pipeline->held_bytes -= req->reply.bytes;
    update_reply_avg(pipeline, req->reply_bytes + (uint32_t)req->reply.bytes);
    if (KW_UNLIKELY(req->flags & KW_REQF_SILENT)) kw_outq_clear(&req->reply, pipeline->worker->pool);
    if (KW_LIKELY(!pipeline->cold)) {
        move_reply(pipeline, req);
    } else {
        if (pipeline->cold->restricted_scripts) kw_pipeline_client.script_reply(pipeline, req);
        if (pipeline->cold->capture) kw_outq_splice(pipeline->cold->capture, &req->reply);
        move_reply(pipeline, req);
        kw_outq_splice(&pipeline->out, &pipeline->cold->pushes);
    }
    if (req->flags & KW_REQF_CLOSE) pipeline->close_after_reply = true;
    if (req->flags & KW_REQF_EXCLUSIVE) pipeline->hold = false;
    /* EXEC clears the client's watches, whatever its outcome. */
    if (KW_UNLIKELY(req->flags & KW_REQF_WATCH) && kw_watch_is_exec(req)) kw_watch_release(pipeline);
    kw_request_free(pipeline->worker, req);
    if (KW_LIKELY(pipeline->queue_head)) return;
    pipeline->wait_idle = false;
}

void kw_request_emit_ready(struct kw_pipeline *pipeline) {
    struct kw_request *req = pipeline->queue_head;
    while (req && req->state == KW_REQ_DONE) {
        emit_request(pipeline, req);
        req = pipeline->queue_head;
    }
    /* Stream a large reply as it arrives once it is next in order. */
    if (req && req->state == KW_REQ_INFLIGHT && req->reply.bytes >= STREAM_OUT_FROM && !req->group &&
        req->reply_type != '-' && !(req->flags & (KW_REQF_RUN | KW_REQF_DURABLE | KW_REQF_NAMES))) {
        req->flags |= KW_REQF_REPLYING;
        req->reply_bytes += (uint32_t)req->reply.bytes;
        pipeline->held_bytes -= req->reply.bytes;
        if (req->flags & KW_REQF_SILENT) kw_outq_clear(&req->reply, pipeline->worker->pool);
        kw_outq_splice(&pipeline->out, &req->reply);
    }
    kw_pipeline_wake(pipeline);
}
