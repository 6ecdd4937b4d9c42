/*
 * Maintains pipeline->active, the client's requests that are parked or in flight, and the worker's list of pipelines
 * with parked requests. These functions never send or complete a request; send.h does that. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_written;

/* Appends a new request to pipeline->active. */
void kw_active_list_append(struct kw_pipeline *pipeline, struct kw_request *req);

/* Parks a request that was rejected or lost its link. It is retried after at least `delay_us`. */
void kw_active_list_park(struct kw_request *req, uint64_t delay_us);

/* Exempts a client whose only active request is parked from passes and from request-timeout, or ends that. */
void kw_active_list_set_asleep(struct kw_pipeline *pipeline, bool asleep);

/*
 * Exempts a client whose parked requests all are, or wait for, cross-slot transactions from periodic passes, until one
 * is added, removed or retried. With thousands of such clients, those passes would cost more than the transactions.
 */
void kw_active_list_await_txn(struct kw_pipeline *pipeline);

/* Marks a parked request as in flight. */
void kw_active_list_unpark(struct kw_request *req);

/* Removes the request from pipeline->active, which may unblock later ones for its slot. */
void kw_active_list_remove(struct kw_request *req);

/* Marks the client's requests as outdated, and makes its next command wait for them. See families/replay.h. */
void kw_active_list_mark_outdated(struct kw_pipeline *pipeline);
/* Withdraws an outdated request that has not run. It is parked, or has never been in pipeline->active. */
void kw_active_list_withdraw(struct kw_request *req);
/* Returns true for a listing, which may miss the keys that move between its parts. It is repeated from its start. */
bool kw_active_list_must_repeat(const struct kw_request *parent);
/* Parks a withdrawn request again, to be sent unchanged. */
void kw_active_list_resume(struct kw_request *req);

/* Removes a closing client's pipeline from the worker's dispatch state. */
void kw_active_list_drop(struct kw_pipeline *pipeline);

/* Retries the pipeline's parked requests at the end of this loop iteration, regardless of their retry times. */
void kw_active_list_retry_now(struct kw_pipeline *pipeline);
/* Does the same for all of the worker's pipelines. */
void kw_active_list_retry_all(struct kw_worker *worker);

/* Makes the client's next WAIT cover the slot, or all slots if it is -1. */
void kw_active_list_note_write(struct kw_written *written, int slot);

/* Sets KW_REQF_MULTIKEY on a request that is already active, so that later requests for its slot wait for it. */
void kw_active_list_mark_multikey(struct kw_request *req);
