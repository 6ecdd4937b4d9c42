/* Sends a client's requests when proxy/order/ allows it: at once, or in a later pass. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/*
 * Makes a new request active, and sends or parks it. `bytes` is its frame in the read buffer, which is copied once, or
 * NULL if req->frame holds it.
 */
void kw_request_send(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);
/* The same function, compiled into its caller. Use it only for the most common commands. */
void kw_request_send_inline(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);

/* Runs the passes that are due. Set `is_periodic` for a call from the retry timer. */
void kw_request_send_parked(struct kw_worker *worker, bool is_periodic);
