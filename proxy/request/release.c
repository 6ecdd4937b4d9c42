/* Detaches requests from their pipeline. Each is freed now, or left to the link or the task that still refers to it. */
#include "proxy/request/release.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/gate.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/durable/confirmation.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/send/coalesce.h"
#include "proxy/request/watch/watch.h"
#include "proxy/upstream/link_internal.h"

/* Returns the link that a request has to itself, or NULL. A reply from a lost link is confirmed on a shared one. */
static struct kw_link *own_link(const struct kw_request *req) {
    bool has_link = req->plan.flags & KW_REQF_EXCLUSIVE && kw_request_has_link(req);
    return has_link && req->attempt.link && req->attempt.link->kind == KW_LINK_PRIVATE ? req->attempt.link : NULL;
}

static void release_part(struct kw_worker *worker, struct kw_request *part) {
    if (part->state == KW_REQ_REPLICATING || (part->state == KW_REQ_PARKED && part->order.has_reply))
        kw_request_confirmation_abandon(worker, part);
    if (part->state == KW_REQ_COALESCED) kw_coalesce_leave(part);
    if (!kw_request_has_link(part) && part->state != KW_REQ_BATCHED) {
        kw_request_free(worker, part);
        return;
    }
    kw_outq_clear(&part->reply, worker->pool);
    part->pipeline = NULL;
    part->parent = NULL;
}

static void release_group(struct kw_worker *worker, struct kw_request *parent) {
    for (uint32_t i = 0; i < parent->group->part_count; i++) {
        struct kw_request *part = parent->group->parts[i];
        parent->group->parts[i] = NULL;
        if (!part) continue;
        struct kw_link *link = own_link(part);
        (part->group ? release_group : release_part)(worker, part);
        if (link) kw_link_close_abandoned(link);
    }
    kw_request_free(worker, parent);
}

/* Frees a disconnected client's request, now or when its reply arrives. */
static void release_request(struct kw_worker *worker, struct kw_request *req) {
    req->queue_next = NULL;
    if (req->is_async) {
        req->pipeline = NULL;
        return;
    }
    if (req->group) {
        release_group(worker, req);
        return;
    }
    struct kw_link *link = own_link(req);
    bool probing = link && link->streaming == req && !kw_link_awaits(link, req);
    if (link && link->streaming == req) link->streaming = NULL;
    bool blocks = req->plan.flags & KW_REQF_UNBOUNDED && req->state == KW_REQ_INFLIGHT;
    if (blocks && link && kw_unblock_adopt_abandoned(link, req)) return;
    if (probing) {
        /* The link does not have the request yet, only the EXISTS before it. */
        kw_request_free(worker, req);
    } else {
        release_part(worker, req);
    }
    /* Closing the connection cancels the command on the node. */
    if (link) kw_link_close_abandoned(link);
}

void kw_request_release_all(struct kw_pipeline *pipeline) {
    KW_ASSERT(pipeline->closing);
    kw_order_queue_drop(pipeline);
    struct kw_request *req = pipeline->queue_head;
    pipeline->queue_head = pipeline->queue_tail = NULL;
    pipeline->inflight = 0;
    pipeline->held_bytes = 0;
    while (req) {
        struct kw_request *next = req->queue_next;
        kw_wait_queue_leave(pipeline, req);
        release_request(pipeline->worker, req);
        req = next;
    }
    kw_watch_release(pipeline);
}

static void deactivate(struct kw_pipeline *pipeline, struct kw_request *req) {
    if (!req || !req->pipeline) return;
    pipeline->held_bytes -= req->reply.bytes;
    if (!req->group && (req->state == KW_REQ_PARKED || kw_request_has_link(req))) kw_order_queue_remove(req);
    for (uint32_t i = 0; req->group && i < req->group->part_count; i++) deactivate(pipeline, req->group->parts[i]);
}

void kw_request_release_unlinked(struct kw_pipeline *pipeline, struct kw_request *req) {
    KW_ASSERT(req->pipeline == pipeline && pipeline->inflight > 0);
    deactivate(pipeline, req);
    pipeline->inflight--;
    kw_wait_queue_leave(pipeline, req);
    release_request(pipeline->worker, req);
}

void kw_request_release_last(struct kw_pipeline *pipeline) {
    struct kw_request *last = pipeline->queue_tail, **at = &pipeline->queue_head;
    pipeline->queue_tail = NULL;
    for (; *at != last; at = &(*at)->queue_next) pipeline->queue_tail = *at;
    *at = NULL;
    kw_order_gate_note_exclusive_end(pipeline);
    kw_request_release_unlinked(pipeline, last);
}

static void on_leaving(struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (req->blocking.id_position) kw_blocking_finish_lookup(req);
    if (pipeline->is_detached) kw_requeue_on_reply(req);
    if (pipeline->waiter) kw_wait_queue_leave(pipeline, req);
    /* EXEC clears the client's watches, whatever its outcome. */
    if (kw_request_is_watched_exec(req)) kw_watch_release(pipeline);
}

const struct kw_reply_queue_user kw_reply_queue_user = {.leaving = on_leaving};
