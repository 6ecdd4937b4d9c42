/* Forwards the bytes of uploads, and releases a private link after its reply. exclusive.c starts these requests. */
#include "proxy/request/private/private_link.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/watch/watch.h"
#include "proxy/upstream/link_internal.h"

enum { LINK_QUEUE_MAX = 512 * 1024 };

/* Returns the request's upload, or NULL if no more bytes are expected. */
static struct kw_upload *upload_of(const struct kw_request *req) {
    struct kw_upload *upload = req->pipeline ? req->pipeline->upload : NULL;
    return upload && upload->request == req ? upload : NULL;
}

/* Returns true if only part of the frame was sent, which makes the link unusable. */
static bool partially_sent(const struct kw_request *req) {
    return upload_of(req) != NULL && upload_of(req)->sent > 0;
}

void kw_private_link_upload_pause(struct kw_request *req) {
    struct kw_upload *upload = upload_of(req);
    if (upload) upload->open = false;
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
    kw_private_link_upload_pause(req);
    /* Another CLIENT UNBLOCK may be in flight and would hit the link's next user. */
    bool unblocked = req->plan.flags & KW_REQF_UNBOUNDED && req->pipeline && req->pipeline->input_closed;
    if (unblocked || req->blocking.unblocked_silently) {
        kw_link_close(link, "no longer needed");
    } else if (partial) {
        kw_link_close(link, "the node replied before it received the entire command");
    } else if (req->plan.flags & KW_REQF_WATCH) {
        kw_watch_on_reply(req, link);
    } else {
        kw_link_pool_put_private(link);
    }
}

bool kw_private_link_upload_ready(const struct kw_pipeline *pipeline) {
    const struct kw_upload *upload = pipeline->upload;
    if (!upload->request) return true; /* further bytes are dropped */
    const struct kw_link *link = upload->request->attempt.link;
    return upload->open && link && !link->stream.writing && kw_link_unsent_bytes(link) < LINK_QUEUE_MAX;
}

bool kw_private_link_upload_bytes(struct kw_pipeline *pipeline, struct kw_chunk *chunk, size_t off, size_t len) {
    static const char tag[] = "$9\r\nKW.LARGE:\r\n";
    struct kw_upload *upload = pipeline->upload;
    if (!upload->request || len == 0) return upload->request != NULL;
    struct kw_link *link = upload->request->attempt.link;
    const struct kw_frame start = {.chunk = chunk, .off = off, .len = len};
    int err = upload->needs_tag ? kw_link_frame_queue_prefixed(link, &start, &(struct kw_arg){tag, sizeof(tag) - 1})
                                : kw_link_send_bytes(link, chunk, off, len);
    upload->needs_tag = false;
    kw_link_mark_dirty(link);
    if (err) kw_link_close(link, "out of memory");
    return !err;
}

void kw_private_link_upload_sent(struct kw_pipeline *pipeline) {
    struct kw_upload *upload = pipeline->upload;
    struct kw_request *req = upload->request;
    upload->request = NULL;
    upload->open = false;
    if (!req || !req->attempt.link) return;
    req->attempt.link_end = req->attempt.link->enqueued;
    req->attempt.sent_us = kw_worker_now_us(pipeline->worker);
    req->attempt.link->streaming = NULL;
}
