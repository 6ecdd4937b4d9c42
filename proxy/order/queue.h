/*
 * Maintains a client's queue of active requests, and the worker's list of the clients with parked ones. A change that
 * may let a parked request go schedules a pass (pass.h) for the end of the loop iteration.
 */
#pragma once

#include "proxy/core/request.h"

/* Makes a request active. It must then be sent or parked. For this directory. */
void kw_order_queue_append(struct kw_pipeline *pipeline, struct kw_request *req);
/* Ends that, which may release later requests. Does nothing if the client is gone. */
void kw_order_queue_remove(struct kw_request *req);
/* Forgets all requests of a client that is closing. */
void kw_order_queue_drop(struct kw_pipeline *pipeline);

/* Parks an active request that is on no link, for at least `delay_us`. For this directory: others use retry.h. */
void kw_order_queue_park(struct kw_request *req, uint64_t delay_us);
/* Marks a parked request as in flight. Call it right before the request is sent. */
void kw_order_queue_unpark(struct kw_request *req);
/* Gives it another state instead. For this directory. */
void kw_order_queue_unpark_to(struct kw_request *req, enum kw_request_state state);

/* Returns true if a later request of the client has completed before this one, without being confirmed. */
bool kw_order_queue_is_overtaken(const struct kw_request *req);

/* Counts a read that is about to complete as such a request, because its check does not cover the client's writes. */
void kw_order_queue_note_unchecked(const struct kw_request *req);

/* Makes later requests for the slot wait for an active request, as they do for a multi-key command. */
void kw_order_queue_mark_multikey(struct kw_request *req);
/*
 * Closes the fast path until all of the client's requests have completed. Call it if they may be on different links,
 * for example because only some are tracked or on a borrowed link. Only a pass keeps those in order.
 */
void kw_order_queue_close_fast_path(struct kw_pipeline *pipeline);

/* ---- Scheduling passes */

/* Schedules a pass that keeps the retry times. The client must have a parked request. */
void kw_order_queue_schedule_pass(struct kw_pipeline *pipeline);
/* Schedules a pass that ignores the retry times. */
void kw_order_queue_retry_now(struct kw_pipeline *pipeline);
/* Does that for all of the worker's clients. */
void kw_order_queue_retry_all(struct kw_worker *worker);

/* Exempts a client whose only active request is parked from periodic passes and from request-timeout, or ends that. */
void kw_order_queue_set_asleep(struct kw_pipeline *pipeline, bool asleep);
/*
 * Exempts a client whose parked requests all are, or wait for, cross-slot transactions, until one is added, removed or
 * retried. With thousands of such clients, the periodic passes would cost more than the transactions.
 */
void kw_order_queue_await_txn(struct kw_pipeline *pipeline);

/* ---- Changes of the key families: see families/replay.h */

/* Marks the client's requests as outdated, and makes its next command wait for them. */
void kw_order_queue_mark_outdated(struct kw_pipeline *pipeline);
/* Withdraws an outdated request that has not run. It is parked, or has never been active. For this directory. */
void kw_order_queue_withdraw(struct kw_request *req);
/* Parks a withdrawn request again, to be sent unchanged. */
void kw_order_queue_resume(struct kw_request *req);
