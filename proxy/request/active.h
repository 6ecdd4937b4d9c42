/*
 * Maintains pipeline->active, the client's requests that are parked or in flight, and the worker's list of pipelines
 * with parked requests. These functions never send or complete a request; send.h does that. Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_ACTIVE_H
#define KW_PROXY_REQUEST_ACTIVE_H

#include "proxy/core/request.h"

/* Appends a new request to pipeline->active. */
void kw_dispatch_append(struct kw_pipeline *pipeline, struct kw_request *req);

/* Parks a request that was refused or lost its link. It is tried again after `delay_us` at the earliest. */
void kw_dispatch_park(struct kw_request *req, uint64_t delay_us);

/* A parked request is being sent: it counts as in flight from here. */
void kw_dispatch_unpark(struct kw_request *req);

/* Takes the request out of pipeline->active; later ones of its slot may go on. */
void kw_dispatch_forget(struct kw_request *req);

/* The client is about to be closed: its pipeline leaves the list of those with parked requests. */
void kw_dispatch_drop(struct kw_pipeline *pipeline);

/* Retries the pipeline's parked requests at the end of this loop iteration, regardless of their retry times. */
void kw_dispatch_retry_now(struct kw_pipeline *pipeline);
/* The same for all pipelines of the worker. */
void kw_dispatch_retry_all(struct kw_worker *worker);

#endif
