/*
 * Completes requests and emits their replies in order. release.h handles requests whose client has disconnected.
 * Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Completes a request that has its full reply. A part is merged into its parent. Any other reply is emitted after the
 * earlier ones. The request is freed now or later.
 */
void kw_reply_queue_complete(struct kw_worker *worker, struct kw_request *req);
void kw_reply_queue_fail_out_of_memory(struct kw_worker *worker, struct kw_request *req); /* also completes it */
/* The same function, compiled into its caller. Use it only for the replies of nodes. */
void kw_reply_queue_complete_inline(struct kw_worker *worker, struct kw_request *req);

/* Like kw_reply_queue_complete(), for a request that is still active (order/queue.h). */
void kw_reply_queue_complete_active(struct kw_worker *worker, struct kw_request *req);

/* Cancels the parts of a blocking broadcast, by making them time out on the next tick. */
void kw_reply_queue_cancel_group(struct kw_request_group *group);

/* Emits the replies of the completed requests at the head of the queue. */
void kw_reply_queue_emit_ready(struct kw_pipeline *pipeline);

/* The callback into the features above this directory. The table is in request/release.c. */
struct kw_reply_queue_user {
    /* A request is leaving the queue with its reply. Only called for silent and exclusive ones, and for cold clients.
     */
    void (*leaving)(struct kw_pipeline *pipeline, const struct kw_request *req);
};
extern const struct kw_reply_queue_user kw_reply_queue_user;
