/* Gives a client's new request its place in the order of the replies. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Appends the request to pipeline->queue, which determines the reply order. */
void kw_request_enqueue(struct kw_pipeline *pipeline, struct kw_request *req);

/* Appends an asynchronous request to pipeline->queue. */
struct kw_request *kw_request_enqueue_async(struct kw_pipeline *pipeline, const struct kw_command *cmd);
/* Adds to the plan of a request that is already in the queue. Use it for the flags of order/gate.h. */
void kw_request_enqueue_add_flags(struct kw_request *req, uint32_t flags);
