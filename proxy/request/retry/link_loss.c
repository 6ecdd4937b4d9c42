/* A request may have run if all of its bytes were written to a connected socket. */
#include "proxy/request/retry/link_loss.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/inquiry.h"
#include "proxy/request/retry/repeat_risk.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/upstream/link_internal.h"

static void fail(struct kw_link *link, struct kw_request *req, enum kw_order_verdict verdict, const char *why) {
    KW_ASSERT(verdict == KW_VERDICT_IN_DOUBT || verdict == KW_VERDICT_FAIL);
    kw_private_link_upload_cancel(req);
    if (verdict == KW_VERDICT_IN_DOUBT) {
        kw_request_reply_error(link->worker, req,
                               "INDOUBT The connection to node %s was lost (%s) after the command was sent. The "
                               "command may or may not have run.",
                               link->node->addr, why);
    } else if (!req->attempt.is_streamed) {
        kw_request_reply_error(link->worker, req, KW_INQUIRY_SUSPECT);
    } else {
        kw_request_reply_error(
            link->worker, req,
            "TRYAGAIN The connection to node %s was lost (%s) while sending a large value. The command did not run.",
            link->node->addr, why);
    }
    kw_reply_queue_complete_active(link->worker, req);
}

static void resend_or_fail(struct kw_link *link, struct kw_request *req, bool was_sent, const char *why) {
    kw_request_clear_reply(link->worker, req);
    req->reply_type = 0;
    enum kw_order_verdict verdict = kw_order_outcome_judge(req, was_sent ? KW_OUTCOME_LOST : KW_OUTCOME_UNSENT);
    if (verdict == KW_VERDICT_INQUIRE)
        verdict =
            kw_order_loss_begin(req, kw_marks_link_id(&link->marks), kw_marks_loss_since(link, req->attempt.sent_us),
                                kw_repeat_risk_of_request(link->worker, req));
    if (verdict == KW_VERDICT_RESEND) {
        kw_private_link_upload_pause(req);
        kw_order_retry_after_loss(req, was_sent);
    } else if (verdict != KW_VERDICT_RENEW_WATCH) {
        fail(link, req, verdict, why);
    } else if (!kw_watch_renewal_retry(link, req, false)) {
        kw_reply_queue_complete_active(link->worker, req);
    }
}

static void settle_request(struct kw_link *link, struct kw_request *req, bool was_sent, const char *why) {
    if (!req->pipeline) {
        if (req->blocking.is_abandoned) kw_unblock_on_lost(link, req, why);
        if (req->plan.flags & KW_REQF_INTERNAL && req->internal.handler->lost)
            req->internal.handler->lost(link, req, was_sent);
        kw_request_free(link->worker, req);
    } else if (req->delivery.has_started) {
        /* The client has part of the reply, so the only way to report an error is to close it. */
        kw_order_queue_remove(req);
        kw_request_set_state(req, KW_REQ_DONE);
        kw_pipeline_client.close(req->pipeline);
    } else {
        resend_or_fail(link, req, was_sent, why);
    }
}

/* The time that a command was blocked does not count toward request-timeout. */
static void discount_blocked_time(struct kw_link *link) {
    struct kw_request *req = link->head;
    while (kw_wait_queue_awaits_turn(link) && req && req->plan.flags & KW_REQF_INTERNAL) req = req->attempt.link_next;
    if (!req || !(req->plan.flags & KW_REQF_UNBOUNDED) || !kw_link_has_connected(link)) return;
    kw_blocking_prepare_retry(req, kw_worker_now_us(link->worker), kw_request_timeout_us(link->worker));
}

void kw_link_loss_settle(struct kw_link *link, const char *why) {
    KW_ASSERT(kw_link_is_closing(link));
    uint64_t sent_offset = kw_link_sent_offset(link);
    /* An upload is not in the link's list during its probe, or while the node returns it. */
    struct kw_request *unlisted = link->streaming, *req = link->head;
    if (unlisted && kw_link_awaits(link, unlisted)) unlisted = NULL;
    discount_blocked_time(link);
    link->head = link->tail = link->streaming = link->batch.last = NULL;
    kw_link_seals_on_lost(link, why);
    if (unlisted) resend_or_fail(link, unlisted, false, why);
    while (req) {
        struct kw_request *next = req->attempt.link_next;
        req->attempt.link_next = NULL;
        KW_ASSERT(link->worker->links.awaited > 0);
        link->worker->links.awaited--;
        bool was_sent =
            kw_link_has_connected(link) && req->attempt.link_end <= sent_offset && !link->marks.is_pop_canceled;
        settle_request(link, req, was_sent, why);
        req = next;
    }
}
