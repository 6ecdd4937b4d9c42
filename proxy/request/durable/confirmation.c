/* Completes, parks or fails the clients' requests whose wait in upstream/link_seals.c has ended. */
#include "proxy/request/durable/confirmation.h"

#include "cluster/node_error.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/link.h"

enum { ERROR_HEAD = 80 };

static KW_NOINLINE bool is_rejection(const struct kw_link *link, const struct kw_request *req) {
    if (link->streaming == req) return true; /* the node has not even received the full command */
    char head[ERROR_HEAD];
    return kw_node_error_has(head, kw_outq_peek(&req->reply, head, sizeof(head)), KW_NODE_ERROR_NOT_RUN);
}

KW_INLINE bool kw_request_confirmation_is_needed(const struct kw_link *link, const struct kw_request *req) {
    KW_ASSERT(req->attempt.is_sealed);
    if (KW_UNLIKELY(req->attempt.has_not_run)) return false;
    return KW_LIKELY(req->reply_type != '-') || req->attempt.has_run || !is_rejection(link, req);
}

KW_INLINE void kw_request_confirmation_await(struct kw_link *link, struct kw_request *req) {
    kw_request_set_state(req, KW_REQ_REPLICATING);
    kw_link_seals_hold(link, req);
    if (KW_UNLIKELY(kw_request_is_blocking(req))) kw_wait_queue_note_held(req);
    if (KW_UNLIKELY(link->batch.awaits_reply)) kw_link_batch_on_reply(link);
}

/* Any seal that is still in flight has followed the report, so its number covers what the node had then. */
void kw_request_confirmation_resume(struct kw_link *link, struct kw_request *req) {
    kw_order_queue_unpark(req);
    req->attempt.mark = req->attempt.read = 0;
    req->attempt.needs_no_seal = false;
    kw_request_confirmation_await(link, req);
    kw_link_batch_force_seal(link);
}

/* Requeues the elements that a blocking pop removed, because the client will not get them. */
void kw_request_confirmation_abandon(struct kw_worker *worker, const struct kw_request *req) {
    if (req->reply_type == '-' || worker->stopping) return;
    if (kw_request_is_blocking(req) && kw_unblock_can_requeue(req))
        kw_requeue_unconfirmed(worker, req->attempt.link, req, req->plan.ns);
}

/* The client may have disconnected since its element was popped; see session/pop_delivery.h. */
static void track_delivery(struct kw_request *req) {
    if (!kw_request_is_blocking(req) || req->reply_type == '-') return;
    for (const struct kw_seg *seg = req->reply.head; seg; seg = seg->next) {
        kw_pipeline_client.blocked_piece(req, seg->chunk, seg->off, seg->len, seg == req->reply.head);
    }
}

/* A request from a lost link is confirmed on a shared one. */
static KW_NOINLINE void end_exclusive(struct kw_link *link, struct kw_request *req) {
    track_delivery(req);
    if (link->kind == KW_LINK_PRIVATE && !kw_link_is_closing(link)) kw_private_link_finished(link, req);
}

static KW_NOINLINE void take_doubt(struct kw_link *link, struct kw_request *req, const struct kw_seal_doubt *doubt) {
    struct kw_worker *worker = link->worker;
    if (req->delivery.has_started) { /* the only way to report an error is to close the client */
        kw_order_queue_remove(req);
        kw_request_set_state(req, KW_REQ_DONE);
        kw_pipeline_client.close(req->pipeline);
        return;
    }
    bool is_lost = doubt->cause == KW_DOUBT_LINK_LOST;
    if (is_lost && kw_request_is_blocking(req))
        kw_blocking_prepare_retry(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
    if (is_lost && kw_order_loss_begin_unconfirmed(req, kw_marks_link_id(&link->marks)) == KW_VERDICT_RESEND) {
        kw_order_retry_after_loss(req, true);
        return;
    }
    if (req->plan.flags & KW_REQF_DURABLE) {
        kw_request_confirmation_abandon(worker, req);
        kw_request_reply_error(worker, req, "INDOUBT The command ran, but %s. A failover may lose the write.",
                               doubt->why);
        kw_order_push_fail_waiting(req);
    } else {
        kw_request_reply_error(worker, req, "%s The command may have read a write that a failover can lose, and %s.",
                               doubt->cause == KW_DOUBT_REJECTED ? "ERR" : "TIMEOUT", doubt->why);
    }
    /* A requeue asks about this link, which closes it on the node. */
    if (kw_order_loss_is_pop(req) && link->kind == KW_LINK_PRIVATE) kw_link_close(link, "no longer needed");
    if (req->plan.flags & KW_REQF_EXCLUSIVE) end_exclusive(link, req);
    kw_reply_queue_complete_active(worker, req);
}

void kw_request_confirmation_finish(struct kw_link *link, struct kw_request *req, const struct kw_seal_doubt *doubt) {
    KW_ASSERT(req->state == KW_REQ_REPLICATING);
    if (KW_UNLIKELY(!req->pipeline)) {
        kw_request_free(link->worker, req);
        return;
    }
    if (KW_UNLIKELY(doubt != NULL)) {
        take_doubt(link, req, doubt);
        return;
    }
    if (req->plan.flags & KW_REQF_DURABLE && req->attempt.mark && req->plan.slot >= 0 && req->reply_type != '-')
        kw_marks_note_acknowledged(&link->marks, req);
    /* A primary without a lease calls no read dirty, although the writes of an explicit level wait for its replicas. */
    if (req->plan.flags & KW_REQF_CHECKED && kw_durability_is_explicit(req->plan.durability) &&
        !link->node->seals.shard.is_leased)
        kw_order_queue_note_unchecked(req);
    if (KW_UNLIKELY(req->plan.flags & KW_REQF_EXCLUSIVE)) end_exclusive(link, req);
    struct kw_pipeline *pipeline = req->pipeline;
    bool is_timed = req->order.is_timed;
    if (is_timed) {
        kw_order_timed_read_note_reply(req);
        req = kw_order_timed_read_take_next(pipeline);
    }
    for (; req; req = is_timed ? kw_order_timed_read_take_next(pipeline) : NULL) {
        kw_order_queue_remove(req);
        kw_reply_queue_complete_inline(link->worker, req);
    }
}

/* ---- Migrating slots */

static void end_ask(struct kw_request *waiter, bool is_confirmed) {
    struct kw_request *req = waiter->internal.context;
    if (req) kw_order_redirect_end_ask(req, is_confirmed);
}

static void on_ask_confirmed(struct kw_link *link KW_UNUSED, struct kw_request *waiter, const char *text KW_UNUSED,
                             size_t len KW_UNUSED) {
    end_ask(waiter, true);
}

static void on_ask_lost(struct kw_link *link KW_UNUSED, struct kw_request *waiter, bool sent KW_UNUSED) {
    end_ask(waiter, false);
}

void kw_request_confirmation_await_ask(struct kw_link *link, struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_ask_confirmed, .lost = on_ask_lost};
    struct kw_durability level = req->plan.durability;
    if (req->plan.flags & KW_REQF_CHECKED) level = (struct kw_durability){.is_auto = true};
    bool needs_seal = kw_durability_is_set(level) && kw_link_batch_has_seals(link, level);
    if (!needs_seal && !req->attempt.needs_no_seal) return;
    if (!req->attempt.is_sealed) kw_link_batch_force_seal(link); /* it is the probe of an upload */
    uint32_t read = req->attempt.is_sealed ? req->attempt.read : 0;
    struct kw_request *waiter = kw_link_seals_await(link, read, level, &handler, req);
    waiter->attempt.needs_no_seal = req->attempt.needs_no_seal;
    kw_order_redirect_await_ask(req, waiter);
}
