/*
 * Sends requests on private links. Before streaming a large value, it probes the key with EXISTS, which gets the same
 * redirect as the command would. A lock or a key family move can still reject the command when its last byte arrives.
 * The module then returns the command, so the proxy buffers it only in that case.
 */
#include "proxy/request/private_link.h"

#include "base/error.h"
#include "base/resp/command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/active_list.h"
#include "proxy/request/blocking.h"
#include "proxy/request/durable.h"
#include "proxy/request/lock_retry.h"
#include "proxy/request/redirect.h"
#include "proxy/request/reply_queue.h"
#include "proxy/request/route.h"
#include "proxy/request/wait_queue.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

enum { LINK_QUEUE_MAX = 512 * 1024 };

/* Returns the request's upload, or NULL if no more bytes are expected. */
static struct kw_upload *upload_of(const struct kw_request *req) {
    struct kw_upload *upload = req->pipeline ? req->pipeline->upload : NULL;
    return upload && upload->request == req ? upload : NULL;
}

/* Starts streaming if the node serves the slot. */
static void on_probe_reply(struct kw_link *link, struct kw_request *probe KW_UNUSED, const char *text, size_t len) {
    struct kw_request *req = link->streaming;
    if (!req) return;
    /* An outdated name would be rejected forever, and only a complete command can be mapped again. */
    if (text[0] == '-' && !(req->flags & KW_REQF_OUTDATED && kw_key_locks_is_rejection(text, len))) {
        /* Treat the error as the command's reply: a redirect parks it, and anything else completes it. */
        kw_request_reply_text(link->worker, req, text, len);
        req->flags &= ~(uint32_t)KW_REQF_STREAMED;
        bool parked = kw_redirect_handle(link, req, text, len);
        req->flags |= KW_REQF_STREAMED;
        if (parked) return;
        kw_private_link_finished(link, req);
        kw_private_link_upload_cancel(req);
        kw_reply_queue_complete_active(link->worker, req);
        return;
    }
    if (kw_link_send_asking(link, req)) {
        kw_link_close(link, "out of memory");
        return;
    }
    struct kw_upload *upload = upload_of(req);
    KW_ASSERT(upload);
    upload->open = true;
    upload->needs_tag = kw_key_locks_enforced(&link->locks);
    kw_link_await(link, req);
    kw_pipeline_client.resume(req->pipeline);
}

static int send_probe(struct kw_link *link, struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_probe_reply};
    KW_ASSERT(link->streaming == req);
    const struct kw_arg key = kw_frame_chunk(&req->frame);
    if (kw_link_set_no_touch(link, req->pipeline->no_touch) || kw_lock_retry_reserve(link, req) ||
        kw_link_send_asking(link, req))
        return KW_ENOMEM;
    req->sent_us = kw_worker_now_us(link->worker);
    return kw_internal_request_send(link, &handler, "EXISTS %.*s", KW_ARG(key));
}

static struct kw_link *link_for(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_link *watching = req->flags & KW_REQF_WATCH ? kw_watch_link(req->pipeline) : NULL;
    struct kw_node *node = watching ? watching->node : kw_route_node(worker, req);
    if (!node || (req->flags & KW_REQF_DURABLE && !kw_durable_may_send(req, node))) return NULL;
    return watching ? watching : kw_link_pool_get_private(node, kw_request_resp(req));
}

bool kw_private_link_fail_if_refused(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    const char *error = node ? kw_link_login_refusal(node, req->flags & KW_REQF_EXCLUSIVE) : NULL;
    if (!error || (req->flags & KW_REQF_IN_DOUBT && !(req->flags & KW_REQF_READONLY))) return false;
    kw_request_reply_error(worker, req, "%s", error);
    kw_private_link_upload_cancel(req);
    kw_reply_queue_complete_active(worker, req);
    return true;
}

bool kw_private_link_start(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->flags & KW_REQF_EXCLUSIVE && req->state == KW_REQ_PARKED);
    const struct kw_link *watching = kw_watch_link(req->pipeline);
    if (kw_watch_is_exec(req) &&
        (!watching || kw_watch_is_lost(req->pipeline) || !kw_family_check_may_exec(watching))) {
        kw_watch_renewal_start(req);
        return false;
    }
    if (kw_blocking_applies(req) && !kw_wait_queue_admit(req)) return false;
    if (!kw_wait_queue_has_ticket(req) && kw_lock_retry_waits_for_older(worker, req)) return false;
    struct kw_link *link = link_for(worker, req);
    if (link && kw_blocking_applies(req)) kw_blocking_begin(worker, req);
    if (!link) {
        req->retry_us = kw_worker_now_us(worker) + 10000;
        /* An EXEC has its link already, so the connection limit does not concern it. */
        return !kw_watch_is_exec(req) && kw_private_link_fail_if_refused(worker, req);
    }
    kw_active_list_unpark(req);
    req->link = link;
    int err;
    if (req->flags & KW_REQF_STREAMED) {
        link->streaming = req;
        err = send_probe(link, req);
    } else {
        err = kw_lock_retry_send(link, req, NULL, 0, false);
    }
    if (err) {
        kw_link_close(link, "out of memory");
        return req->state != KW_REQ_PARKED;
    }
    return true;
}

/* Returns true if only part of the frame was sent, which makes the link unusable. */
static bool partially_sent(const struct kw_request *req) {
    return upload_of(req) != NULL && upload_of(req)->sent > 0;
}

void kw_private_link_upload_cancel(struct kw_request *req) {
    struct kw_upload *upload = upload_of(req);
    if (!upload) return;
    upload->open = false;
    upload->request = NULL;
    kw_pipeline_client.resume(req->pipeline);
}

void kw_private_link_finished(struct kw_link *link, struct kw_request *req) {
    bool partial = partially_sent(req);
    link->streaming = NULL;
    struct kw_upload *upload = upload_of(req);
    if (upload) upload->open = false;
    /* Another CLIENT UNBLOCK may be in flight and would hit the link's next user. */
    bool unblocked = req->flags & KW_REQF_UNBOUNDED && req->pipeline && req->pipeline->input_closed;
    if (unblocked || req->unblock.by_restart) {
        kw_link_close(link, "no longer needed");
    } else if (partial) {
        kw_link_close(link, "the node replied before it received the entire command");
    } else if (req->flags & KW_REQF_WATCH) {
        kw_watch_on_reply(req, link);
    } else {
        kw_link_pool_put_private(link);
    }
}

void kw_private_link_upload_lost(struct kw_link *link, struct kw_request *req, const char *why) {
    if (!partially_sent(req) && upload_of(req)) {
        upload_of(req)->open = false;
        kw_active_list_park(req, 0);
        return;
    }
    kw_private_link_upload_cancel(req);
    kw_request_reply_error(
        link->worker, req,
        "TRYAGAIN The connection to node %s was lost (%s) while sending a large value. The command did not run.",
        link->node->addr, why);
    kw_reply_queue_complete_active(link->worker, req);
}

bool kw_private_link_upload_ready(const struct kw_pipeline *pipeline) {
    const struct kw_upload *upload = pipeline->upload;
    if (!upload->request) return true; /* further bytes are dropped */
    const struct kw_link *link = upload->request->link;
    return upload->open && link && !link->stream.writing && link->out.bytes < LINK_QUEUE_MAX;
}

bool kw_private_link_upload_bytes(struct kw_pipeline *pipeline, struct kw_chunk *chunk, size_t off, size_t len) {
    static const char tag[] = "$9\r\nKW.LARGE:\r\n";
    struct kw_upload *upload = pipeline->upload;
    if (!upload->request || len == 0) return upload->request != NULL;
    struct kw_link *link = upload->request->link;
    const struct kw_frame start = {.chunk = chunk, .off = off, .len = len};
    int err = upload->needs_tag ? kw_link_queue_prefixed(link, &start, &(struct kw_arg){tag, sizeof(tag) - 1})
                                : kw_link_send_bytes(link, chunk, off, len);
    upload->needs_tag = false;
    kw_link_mark_dirty(link);
    if (err) kw_link_close(link, "out of memory");
    return !err;
}

static void on_returned(struct kw_link *link, struct kw_request *returned, const char *text KW_UNUSED,
                        size_t len KW_UNUSED) {
    struct kw_request *req = link->streaming;
    if (!req) return;
    kw_request_frame_clear(link->worker, &req->frame); /* the key, for the probe */
    kw_outq_splice(&req->frame.rest, &returned->reply);
    req->flags &= ~(uint32_t)KW_REQF_STREAMED;
    req->start_us = kw_worker_now_us(link->worker); /* the transfer does not count toward request-timeout */
    (void)kw_lock_retry_schedule(link, req, "", 0);
}

void kw_private_link_upload_take_back(struct kw_link *link, struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_returned, .keeps_reply = true};
    KW_ASSERT(req->flags & KW_REQF_STREAMED);
    link->streaming = req; /* as during the probe */
    if (kw_link_send_internal(link, &handler, "", 0)) kw_link_close(link, "out of memory");
}

void kw_private_link_upload_sent(struct kw_pipeline *pipeline) {
    struct kw_upload *upload = pipeline->upload;
    struct kw_request *req = upload->request;
    upload->request = NULL;
    upload->open = false;
    if (!req || !req->link) return;
    req->link_end = req->link->enqueued;
    req->sent_us = kw_worker_now_us(pipeline->worker);
    req->link->streaming = NULL;
}
