/*
 * Before streaming a large value, this probes the key with EXISTS, which gets the same redirect as the command would. A
 * lock or a key family move can still reject the command when its last byte arrives. The module then returns the
 * command, so the proxy buffers it only in that case.
 */
#include "proxy/request/send/exclusive.h"

#include "base/error.h"
#include "base/resp/command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/expiry.h"
#include "proxy/request/retry/inquiry.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/retry/rejection.h"
#include "proxy/request/route/route.h"
#include "proxy/request/send/transmit.h"
#include "proxy/request/watch/watch.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

/* Starts streaming if the node serves the slot. */
static void on_probe_reply(struct kw_link *link, struct kw_request *probe KW_UNUSED, const char *text, size_t len) {
    struct kw_request *req = link->streaming;
    if (!req) return;
    /* An outdated name would be rejected forever, and only a complete command can be mapped again. */
    if (text[0] == '-' && !(req->replay.is_outdated && kw_key_locks_is_rejection(text, len))) {
        /* Treat the error as the command's reply: a redirect parks it, and anything else completes it. */
        kw_request_reply_text(link->worker, req, text, len);
        if (kw_request_rejection_handle(link, req, text, len)) return;
        kw_private_link_finished(link, req);
        kw_private_link_upload_cancel(req);
        kw_reply_queue_complete_active(link->worker, req);
        return;
    }
    kw_link_batch_await_reply(link);
    if (kw_link_send_asking(link, req)) {
        kw_link_close(link, "out of memory");
        return;
    }
    struct kw_upload *upload = req->pipeline->upload;
    KW_ASSERT(upload && upload->request == req);
    upload->open = true;
    upload->needs_tag = kw_key_locks_enforced(&link->locks);
    kw_link_await(link, req);
    if (req->plan.flags & KW_REQF_SEALED) kw_link_batch_add(link, req, kw_frame_chunk(&req->frame));
    kw_pipeline_client.resume(req->pipeline);
}

static int send_probe(struct kw_link *link, struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_probe_reply};
    KW_ASSERT(link->streaming == req);
    const struct kw_arg key = kw_frame_chunk(&req->frame);
    if (kw_link_set_no_touch(link, req->pipeline->no_touch) || kw_request_transmit_reservation(link, req) ||
        kw_link_send_asking(link, req))
        return KW_ENOMEM;
    req->attempt.sent_us = kw_worker_now_us(link->worker);
    return kw_internal_request_send(link, &handler, "EXISTS %.*s", KW_ARG(key));
}

static struct kw_link *link_for(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_link *watching = req->plan.flags & KW_REQF_WATCH ? kw_watch_link(req->pipeline) : NULL;
    struct kw_node *node = watching ? watching->node : kw_route_node(worker, req);
    if (!node || (req->plan.flags & KW_REQF_DURABLE && !kw_durable_may_send(node, req->plan.durability))) return NULL;
    return watching ? watching : kw_link_pool_get_private(node, kw_request_resp(req));
}

static bool has_lost_watch(const struct kw_pipeline *pipeline) {
    const struct kw_link *link = kw_watch_link(pipeline);
    return !link || kw_watch_is_lost(pipeline) || !kw_family_check_may_exec(link);
}

/* Returns true if a blocking command must let older clients go first. */
static bool awaits_turn(struct kw_worker *worker, struct kw_request *req) {
    if (!kw_wait_queue_admit(req)) return true;
    return !kw_wait_queue_has_ticket(req) && kw_lock_retry_waits_for_older(worker, req);
}

static int start(struct kw_link *link, struct kw_request *req) {
    if (kw_request_is_blocking(req)) {
        kw_blocking_begin(link->worker, req);
        if (req->plan.flags & KW_REQF_DURABLE) req->delivery.is_buffered = true;
    }
    kw_order_queue_unpark(req);
    req->attempt.link = link;
    if (!req->attempt.is_streamed) return kw_request_transmit(link, req, NULL, 0);
    link->streaming = req;
    return send_probe(link, req);
}

/* The request has lost its private link, so it asks on a shared one. Returns true if it has certainly not run. */
static bool settle_loss(struct kw_worker *worker, struct kw_request *req, enum kw_order_result *result) {
    struct kw_node *node = kw_route_node(worker, req);
    struct kw_link *link = node ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    if (link) return kw_inquiry_allows_resend(link, req, result);
    *result = kw_request_expiry_await_link(worker, req);
    return false;
}

enum kw_order_result kw_request_exclusive_send(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->plan.flags & KW_REQF_EXCLUSIVE && req->state == KW_REQ_PARKED);
    enum kw_order_result result;
    if (kw_order_loss_is_pending(req) && !settle_loss(worker, req, &result)) return result;
    if (kw_request_is_watched_exec(req) && has_lost_watch(req->pipeline)) {
        kw_watch_renewal_start(req);
        return KW_ORDER_HELD;
    }
    if (kw_request_is_blocking(req) && awaits_turn(worker, req)) return KW_ORDER_HELD;
    struct kw_link *link = link_for(worker, req);
    if (!link) return kw_request_expiry_await_link(worker, req);
    if (start(link, req) == 0) return KW_ORDER_SENT;
    /* Closing the link parks an upload again. No other request has reached the link's list. */
    kw_link_close(link, "out of memory");
    if (req->state == KW_REQ_PARKED) return KW_ORDER_HELD;
    kw_request_reply_error(worker, req, "ERR out of memory");
    kw_reply_queue_complete_active(worker, req);
    return KW_ORDER_COMPLETED;
}
