/* Finds a link for each request that may go, and writes it there. All decisions are those of order/order.h. */
#include "proxy/request/send/send.h"

#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/expiry.h"
#include "proxy/request/retry/inquiry.h"
#include "proxy/request/route/route.h"
#include "proxy/request/send/bundle.h"
#include "proxy/request/send/exclusive.h"
#include "proxy/request/send/transmit.h"
#include "proxy/upstream/link.h"

enum { PROMPT_US = 1000 };

static KW_NOINLINE void fail_out_of_memory(struct kw_worker *worker, struct kw_request *req) {
    kw_request_reply_error(worker, req, "ERR out of memory");
    kw_reply_queue_complete_active(worker, req);
}

/* ---- New requests */

/* A strict request can be first in line and still wait for a bundle. That must not give a dead node another timeout. */
static bool has_expired_as_first(struct kw_worker *worker, struct kw_request *req) {
    if (!kw_order_strict_applies(req) || req->order.prev || req->plan.flags & KW_REQF_EXCLUSIVE) return false;
    return kw_order_outage_follows_timeout(req) && kw_request_expiry_in_backlog(req, kw_route_link(worker, req, NULL));
}

static KW_NOINLINE void hold_new(struct kw_worker *worker, struct kw_request *req, const char *bytes, size_t len) {
    bool lacks_replicas =
        req->plan.flags & KW_REQF_DURABLE && kw_durable_must_reject(kw_request_node(worker, req), req->plan.durability);
    if (lacks_replicas || has_expired_as_first(worker, req)) {
        kw_request_expiry_fail(worker, req);
    } else if (bytes && kw_request_copy_frame(worker, req, bytes, len)) {
        fail_out_of_memory(worker, req);
    } else {
        kw_order_arrival_hold(req);
    }
}

/* Most requests are one command that needs nothing from kw_request_transmit(). */
static KW_INLINE int write_new(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    bool is_plain = req->plan.slot >= 0 && !req->plan.skipped_replies && !req->order.is_follower;
    return KW_LIKELY(is_plain) ? kw_link_request_send(link, req, bytes, len)
                               : kw_request_transmit(link, req, bytes, len);
}

KW_INLINE void kw_request_send_inline(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes,
                                      size_t len) {
    struct kw_worker *worker = pipeline->worker;
    bool follows = kw_order_arrival_add(pipeline, req);
    kw_durable_begin(worker, req);
    if (KW_LIKELY(kw_order_arrival_is_ready(pipeline, req))) {
        struct kw_link *link = kw_route_link(worker, req, NULL);
        bool was_delayed = worker->clock.received_us != worker->clock.now_us;
        if (KW_UNLIKELY(was_delayed) && kw_request_expiry_in_backlog(req, link)) {
            kw_request_expiry_fail(worker, req);
            return;
        }
        if (KW_LIKELY(link && kw_order_arrival_send(req, link->locks.module, follows))) {
            if (KW_UNLIKELY(write_new(link, req, bytes, len))) fail_out_of_memory(worker, req);
            return;
        }
    }
    hold_new(worker, req, bytes, len);
}

KW_NOINLINE void kw_request_send(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len) {
    kw_request_send_inline(pipeline, req, bytes, len);
}

/* ---- Parked requests */

static enum kw_order_result fail_abandoned(struct kw_worker *worker, struct kw_request *req) {
    kw_request_reply_error(
        worker, req,
        "TRYAGAIN The client closed its connection while the node was unavailable. The command did not run.");
    kw_reply_queue_complete_active(worker, req);
    return KW_ORDER_COMPLETED;
}

static enum kw_order_result send_parked(struct kw_worker *worker, const struct kw_order_step *step) {
    struct kw_request *req = step->req;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) return kw_request_exclusive_send(worker, req);
    if (KW_UNLIKELY(kw_order_loss_is_abandoned(req))) return fail_abandoned(worker, req);
    struct kw_link *link = kw_route_link(worker, req, step->link);
    if (step->has_waited && kw_request_expiry_in_queue(req, link)) {
        kw_request_expiry_fail(worker, req);
        return KW_ORDER_COMPLETED;
    }
    if (!link) return kw_request_expiry_await_link(worker, req);
    if (!kw_order_pass_accept_link(step, link, link->locks.module)) return KW_ORDER_HELD;
    if (KW_UNLIKELY(kw_order_loss_is_pending(req))) {
        enum kw_order_result result;
        if (!kw_inquiry_allows_resend(link, req, &result)) return result;
    }
    /* If memory runs out in the middle of a bundle, the link is closed, which parks the members again. */
    if (kw_request_bundle_send(link, req)) return req->state == KW_REQ_INFLIGHT ? KW_ORDER_SENT : KW_ORDER_HELD;
    kw_order_queue_unpark(req);
    if (req->start_us + PROMPT_US < kw_worker_now_us(worker)) link->repeated++;
    if (kw_request_transmit(link, req, NULL, 0) == 0) return KW_ORDER_SENT;
    fail_out_of_memory(worker, req);
    return KW_ORDER_COMPLETED;
}

static enum kw_order_result carry_out(struct kw_worker *worker, const struct kw_order_step *step) {
    switch (step->action) {
    case KW_ORDER_SEND: return send_parked(worker, step);
    case KW_ORDER_START: return kw_features.start_txn(step->req) ? KW_ORDER_SENT : KW_ORDER_HELD;
    case KW_ORDER_BATCH: return kw_features.join_batch(step) ? KW_ORDER_SENT : KW_ORDER_HELD;
    case KW_ORDER_FAIL: break;
    }
    if (kw_order_outcome_judge(step->req, KW_OUTCOME_EXPIRED) == KW_VERDICT_IN_DOUBT)
        kw_request_reply_error(worker, step->req, KW_INQUIRY_IN_DOUBT); /* instead of the rejection that it has kept */
    else if (step->req->order.has_reply)
        kw_request_reply_error(worker, step->req, "TRYAGAIN The node was lost before the read was confirmed.");
    kw_reply_queue_complete_active(worker, step->req);
    return KW_ORDER_COMPLETED;
}

static KW_NOINLINE void run_pass(struct kw_pipeline *pipeline) {
    struct kw_order_pass pass;
    struct kw_order_step step;
    kw_order_pass_begin(&pass, pipeline);
    while (kw_order_pass_next(&pass, &step)) kw_order_pass_report(&pass, &step, carry_out(pipeline->worker, &step));
}

void kw_request_send_parked(struct kw_worker *worker, bool is_periodic) {
    for (uint32_t at = worker->order.waiting_count; at > 0; at--) {
        if (at > worker->order.waiting_count) continue; /* a pass has closed other clients */
        struct kw_pipeline *pipeline = worker->order.waiting[at - 1];
        if (kw_order_pass_is_due(pipeline, is_periodic)) run_pass(pipeline);
    }
}
