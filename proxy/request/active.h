/*
 * Maintains pipeline->active, the client's requests that are parked or in flight, and the worker's list of pipelines
 * with parked requests. These functions never send or complete a request; send.h does that. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_written;

/* Appends a new request to pipeline->active. */
void kw_dispatch_append(struct kw_pipeline *pipeline, struct kw_request *req);

/* Parks a request that was rejected or lost its link. It is retried after at least `delay_us`. */
void kw_dispatch_park(struct kw_request *req, uint64_t delay_us);

/* Call it when a node rejects a request because it does not serve. Extends the timeout if the node was busy first. */
void kw_request_discount_stall(struct kw_worker *worker, struct kw_request *req);

/* Exempts a client whose only active request is parked from passes and from request-timeout, or ends that. */
void kw_dispatch_set_asleep(struct kw_pipeline *pipeline, bool asleep);

/*
 * Exempts a client whose parked requests all are, or wait for, cross-slot transactions from periodic passes, until one
 * is added, removed or retried. With thousands of such clients, those passes would cost more than the transactions.
 */
void kw_dispatch_await_txn(struct kw_pipeline *pipeline);

/* Marks a parked request as in flight. */
void kw_dispatch_unpark(struct kw_request *req);

/* Removes the request from pipeline->active, which may unblock later ones for its slot. */
void kw_dispatch_remove(struct kw_request *req);

/* Marks the client's requests as outdated, and makes its next command wait for them. See families/remap_requests.h. */
void kw_dispatch_mark_outdated(struct kw_pipeline *pipeline);
/* Withdraws an outdated request that has not run. It is parked, or has never been in pipeline->active. */
void kw_dispatch_withdraw(struct kw_request *req);
/* Returns true for a listing, which may miss the keys that move between its parts. It is repeated from its start. */
bool kw_dispatch_must_repeat(const struct kw_request *parent);
/* Parks a withdrawn request again, to be sent unchanged. */
void kw_dispatch_resume(struct kw_request *req);

/* Removes a closing client's pipeline from the worker's dispatch state. */
void kw_dispatch_drop(struct kw_pipeline *pipeline);

/* Retries the pipeline's parked requests at the end of this loop iteration, regardless of their retry times. */
void kw_dispatch_retry_now(struct kw_pipeline *pipeline);
/* Does the same for all of the worker's pipelines. */
void kw_dispatch_retry_all(struct kw_worker *worker);

/* Makes the client's next WAIT cover the slot, or all slots if it is -1. */
void kw_written_add(struct kw_written *written, int slot);
