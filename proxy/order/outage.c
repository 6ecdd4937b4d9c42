/* The rules for failing early. None of them applies to a node that is working through a long pipeline. */
#include "proxy/order/outage.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/order/strict.h"

enum { RECENT_TIMEOUT_MS = 1000 };

/* Returns true if the request must block on a node that has left, unless it can follow that node's shard. */
static bool has_lost_its_node(const struct kw_request *req, const struct kw_order_outage *outage) {
    if (!outage->has_no_slots || req->attempt.asking || !(req->plan.flags & KW_REQF_UNBOUNDED)) return false;
    return !(req->plan.flags & KW_REQF_SHARD && outage->has_successor);
}

bool kw_order_outage_is_hopeless(const struct kw_request *req, const struct kw_order_outage *outage) {
    if (outage->has_no_cluster || outage->lacks_replicas || has_lost_its_node(req, outage)) return true;
    return outage->has_no_witness && kw_order_loss_needs_proof(req); /* a restarted node has no marks */
}

void kw_order_outage_note_timeout(struct kw_pipeline *pipeline) {
    pipeline->order.last_timeout_ms = kw_worker_mark_ms(pipeline->worker);
}

bool kw_order_outage_has_waited_unread(const struct kw_request *req) {
    struct kw_worker *worker = req->pipeline->worker;
    return kw_worker_now_us(worker) - worker->clock.received_us >= kw_request_timeout_us(worker);
}

bool kw_order_outage_follows_timeout(const struct kw_request *req) {
    uint32_t last_ms = req->pipeline->order.last_timeout_ms;
    return last_ms && kw_worker_now_ms(req->pipeline->worker) - last_ms < RECENT_TIMEOUT_MS;
}

bool kw_order_outage_shares_timeout(const struct kw_request *req, const struct kw_order_outage_silence *silence,
                                    bool was_unread) {
    bool follows_timeout = kw_order_outage_follows_timeout(req);
    /* The link to a healthy node can be new too, because no request of this pipeline has been sent there yet. */
    bool has_waited_for_others = !was_unread || kw_order_strict_applies(req);
    if (has_waited_for_others && !(follows_timeout && silence->is_unresponsive)) return false;
    if (silence->is_link_new) return follows_timeout;
    return silence->stalled_us >= kw_request_timeout_us(req->pipeline->worker);
}
