/* The report comes from upstream/marks.h, on the link that would carry the request. */
#include "proxy/request/retry/inquiry.h"

#include "proxy/core/pipeline.h"
#include "proxy/order/loss.h"
#include "proxy/request/durable/confirmation.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/link.h"

static const char *const errors[] = {
    [KW_LOSS_IN_DOUBT] = KW_INQUIRY_IN_DOUBT,
    [KW_LOSS_SUSPECT] = KW_INQUIRY_SUSPECT,
    [KW_LOSS_GAP] = "TRYAGAIN The node was lost, and the command has not been repeated, because an earlier write of "
                    "its pipeline has failed. Nothing was changed.",
    [KW_LOSS_TOO_LATE] = "TRYAGAIN The node was lost, and the command has not been repeated. Nothing was changed.",
};

void kw_inquiry_reply_error(struct kw_worker *worker, struct kw_request *req, enum kw_order_loss_decision decision) {
    KW_ASSERT(decision >= KW_LOSS_IN_DOUBT);
    kw_request_reply_error(worker, req, "%s", errors[decision]);
}

bool kw_inquiry_allows_resend(struct kw_link *link, struct kw_request *req, enum kw_order_result *result) {
    const struct kw_mark_report *report = kw_marks_get_report(link, req->order.loss.link_id);
    if (!report) {
        kw_node_outage_probe(link->node);
        kw_order_loss_await_report(req);
        *result = KW_ORDER_HELD;
        return false;
    }
    bool client_has_left = kw_pipeline_client.is_disconnected(req->pipeline);
    enum kw_order_loss_decision decision = kw_order_loss_decide(req, report, client_has_left);
    if (decision == KW_LOSS_RESEND) return true;
    if (decision == KW_LOSS_CONFIRM) {
        *result = KW_ORDER_SENT;
        kw_request_confirmation_resume(link, req);
        return false;
    }
    kw_inquiry_reply_error(link->worker, req, decision);
    kw_reply_queue_complete_active(link->worker, req);
    *result = KW_ORDER_COMPLETED;
    return false;
}
