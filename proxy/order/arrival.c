/*
 * A client's link for a slot depends only on the routes. So as long as nothing is parked and no route has changed since
 * the client's queue was empty, its requests for a slot share one link, and a few counters can replace a pass.
 */
#include "proxy/order/arrival.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/strict.h"
#include "proxy/order/timed_read.h"

KW_INLINE bool kw_order_arrival_add(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_order_tables *tables = &pipeline->worker->order;
    kw_order_queue_append(pipeline, req);
    uint32_t *last = &tables->last_arrival[req->plan.slot + 1];
    uint32_t previous = *last, arrival = ++tables->arrivals;
    *last = req->order.arrival = arrival;
    if (kw_order_strict_applies(req) && kw_request_is_read(req))
        kw_order_timed_read_try_start(req, pipeline->has_more_input);
    if (!req->order.prev) return false;
    /* The slot's previous request can be this client's only if it is no older than the head of the queue. */
    return arrival - previous <= arrival - pipeline->order.head->order.arrival;
}

/* See KW_HOLD_MULTIKEY and KW_HOLD_MULTIKEY_READ. */
static KW_NOINLINE bool is_held_by_multikey(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (req->plan.slot < 0) return false;
    /* A command with 10,000 keys may have as many parts, so most of them must not search the queue. */
    const struct kw_order_multikey *in_slot = &pipeline->worker->order.multikey[req->plan.slot];
    uint32_t candidates = kw_request_is_read(req) ? in_slot->writes : in_slot->all - req->order.is_multikey;
    if (candidates == 0) return false;
    for (const struct kw_request *at = pipeline->order.head; at != req; at = at->order.next) {
        if (!at->order.is_multikey || at->plan.slot != req->plan.slot) continue;
        if (!kw_request_is_read(at) || !kw_request_is_read(req)) return true;
    }
    return false;
}

static KW_INLINE bool is_ready_as_first(struct kw_pipeline *pipeline, const struct kw_request *req) {
    pipeline->order.route_seq = pipeline->worker->routes.seq;
    if (!(req->plan.flags & (KW_REQF_EXCLUSIVE | KW_REQF_MULTIKEY | KW_REQF_STRICT)) || req->order.is_timed)
        return true;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) return false;
    /* The pass can put it in one batch with the commands that follow. */
    if (kw_order_strict_applies(req) && (pipeline->has_more_input || kw_order_strict_is_part(req))) return false;
    return !pipeline->order.bundle_credits && !kw_request_wants_bundle(req);
}

KW_INLINE bool kw_order_arrival_is_ready(struct kw_pipeline *pipeline, const struct kw_request *req) {
    const struct kw_order_queue *queue = &pipeline->order;
    const struct kw_routes *routes = &pipeline->worker->routes;
    if (queue->head == req) return is_ready_as_first(pipeline, req);
    if (queue->parked > 0 || queue->route_seq != routes->seq) return false;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) return false;
    if (kw_order_strict_applies(req) && !req->order.is_timed && !kw_order_strict_may_follow(req)) return false;
    if (kw_order_push_may_wait(queue, req->order.write_kind)) return false;
    if (KW_UNLIKELY(queue->multikey > 0)) {
        if (kw_request_wants_bundle(req) || is_held_by_multikey(pipeline, req)) return false;
    }
    if (KW_UNLIKELY(kw_request_is_message(req)) && queue->writes > 0) return false;
    return KW_LIKELY(!routes->any_open) || !kw_routing_is_open(routes, req->plan.slot);
}

/* A lock can reject FLUSHALL too, so the requests after it must not take the fast path. */
static void hold_later_requests(const struct kw_request *req) {
    bool writes_all_slots = req->plan.flags & KW_REQF_ANY_SLOT && req->plan.cmd->flags & KW_CMD_WRITE;
    if (writes_all_slots) kw_order_queue_close_fast_path(req->pipeline);
}

/* A request for all slots has no tag, so it would overtake an earlier request that a lock rejects. */
static KW_NOINLINE bool may_send_without_slot(const struct kw_request *req, enum kw_module_state module) {
    if (!(req->plan.flags & KW_REQF_ANY_SLOT) || !kw_order_locks_may_reorder(req, module)) return true;
    hold_later_requests(req);
    return req->pipeline->order.head->parent == req->parent;
}

KW_INLINE bool kw_order_arrival_send(struct kw_request *req, enum kw_module_state module, bool follows) {
    if (KW_UNLIKELY(req->plan.slot < 0)) {
        if (!may_send_without_slot(req, module)) return false;
    } else if (KW_UNLIKELY(follows) && kw_order_locks_may_reorder(req, module)) {
        if (!kw_order_locks_can_tag(req, module)) return false;
        req->order.is_follower = true;
    }
    kw_request_set_state(req, KW_REQ_INFLIGHT);
    return true;
}

void kw_order_arrival_hold(struct kw_request *req) {
    hold_later_requests(req);
    kw_order_queue_park(req, 0);
}

void kw_order_arrival_defer(struct kw_pipeline *pipeline, struct kw_request *part, uint64_t delay_us) {
    kw_order_queue_append(pipeline, part);
    kw_order_queue_park(part, delay_us);
}
