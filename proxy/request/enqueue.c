/* Records the client's state in the request, because later commands can change it before the reply arrives. */
#include "proxy/request/enqueue.h"

#include "proxy/core/consistency.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/gate.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/send/coalesce.h"

/* The reads of a client that is strict only by default obey `read-from`. A transaction uses the primaries anyway. */
static KW_INLINE bool is_strict(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (!kw_consistency_is_strict(pipeline)) return false;
    if (KW_LIKELY(kw_server_limits(pipeline->worker->server)->read_from == KW_READ_PRIMARY)) return true;
    const struct kw_command *cmd = req->plan.cmd;
    bool is_keyed_read = cmd && cmd->flags & KW_CMD_READONLY && cmd->key_spec_count > 0;
    return !is_keyed_read || req->plan.flags & KW_REQF_LOCAL || kw_consistency_is_explicit(pipeline);
}

KW_INLINE void kw_request_enqueue(struct kw_pipeline *pipeline, struct kw_request *req) {
    req->pipeline = pipeline;
    if (is_strict(pipeline, req)) req->plan.flags |= KW_REQF_STRICT;
    if (KW_UNLIKELY(pipeline->resp3 || pipeline->reply_off || pipeline->reply_skip || pipeline->tracking)) {
        if (pipeline->resp3) req->plan.flags |= KW_REQF_RESP3;
        if (pipeline->reply_off || pipeline->reply_skip) req->delivery.is_silent = true;
        if (pipeline->tracking) {
            req->plan.flags |= pipeline->caches ? KW_REQF_CACHED : KW_REQF_UNCACHED;
            req->tracking.at = pipeline->worker->tracking_clock & KW_TRACKING_CLOCK_MASK;
        }
    }
    struct kw_request *last = pipeline->queue_tail;
    if (last && KW_UNLIKELY(last->state == KW_REQ_COALESCED)) {
        /* This request must not overtake a read that waits to be coalesced. */
        kw_coalesce_send_alone(last);
        last = pipeline->queue_tail;
    }
    if (last) {
        last->queue_next = req;
    } else {
        pipeline->queue_head = req;
    }
    pipeline->queue_tail = req;
    pipeline->inflight++;
    if (KW_UNLIKELY(req->plan.flags & KW_ORDER_GATE_FLAGS)) kw_order_gate_apply(req);
}

void kw_request_enqueue_add_flags(struct kw_request *req, uint32_t flags) {
    req->plan.flags |= flags;
    kw_order_gate_apply(req);
}

struct kw_request *kw_request_enqueue_async(struct kw_pipeline *pipeline, const struct kw_command *cmd) {
    struct kw_request *req = kw_request_new(pipeline->worker);
    req->plan.cmd = cmd;
    req->plan.flags |= KW_REQF_LOCAL;
    kw_async_begin(pipeline->worker, req);
    req->start_us = kw_worker_now_us(pipeline->worker);
    kw_request_enqueue(pipeline, req);
    return req;
}
