/*
 * The end of a request: its reply leaves when all before it have left, and the
 * request is freed. Requests whose client has left are freed in release.h.
 * Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_COMPLETE_H
#define KW_PROXY_REQUEST_COMPLETE_H

#include "proxy/core/request.h"

/* Appends the request to pipeline->queue: replies leave in this order. */
void kw_request_enqueue(struct kw_pipeline *pipeline, struct kw_request *req);

/*
 * To be called when the reply is complete. That of a part is merged into the parent's; any other leaves as soon as
 * those before it have. Frees the request (then or later).
 */
void kw_request_complete(struct kw_worker *worker, struct kw_request *req);

/* Like kw_request_complete(), for a request that is still in pipeline->active. */
void kw_request_end(struct kw_worker *worker, struct kw_request *req);

/* Sends what can leave: finished requests at the head of the queue. */
void kw_request_emit_ready(struct kw_pipeline *pipeline);

#endif
