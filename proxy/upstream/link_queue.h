/* The steps that put a request in flight on a link, for link.c and the files that queue clients' requests. */
#pragma once

#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { KW_LINK_OUT_CHUNK = 64 * 1024 }; /* bytes of each chunk in link->out */

static KW_INLINE void kw_link_queue_push(struct kw_link *link, struct kw_request *req) {
    req->attempt.link = link;
    req->attempt.link_next = NULL;
    if (link->tail) {
        link->tail->attempt.link_next = req;
    } else {
        link->head = req;
    }
    link->tail = req;
    link->worker->links.awaited++;
    req->attempt.sent_us = kw_worker_now_us(link->worker);
}

/* Resets the request's reply state, which may still hold an earlier rejection. */
static KW_INLINE void kw_link_queue_expect_reply(struct kw_link *link, struct kw_request *req) {
    if (KW_UNLIKELY(req->reply.bytes > 0)) kw_request_clear_reply(link->worker, req);
    req->reply_type = 0;
    req->attempt.skip = req->plan.skipped_replies;
    req->attempt.has_queue_error = req->attempt.is_sealed = req->attempt.needs_no_seal = false;
    req->attempt.mark = 0;
}

/* Makes the bytes that were just copied to link->out the request's frame, so that it can be resent. */
static KW_INLINE void kw_link_queue_share_frame(struct kw_link *link, struct kw_request *req, const char *copy,
                                                size_t len) {
    struct kw_chunk *chunk = link->out.tail->chunk;
    req->frame.chunk = kw_chunk_ref(chunk);
    req->frame.off = (size_t)(copy - chunk->data);
    req->frame.len = len;
}

/* Puts a request in flight whose last `len` bytes were just queued. Returns 0. */
static KW_INLINE int kw_link_queue_end(struct kw_link *link, struct kw_request *req, size_t len) {
    link->enqueued += len;
    req->attempt.link_end = link->enqueued;
    kw_link_queue_push(link, req);
    kw_link_mark_dirty(link);
    return 0;
}
