/*
 * Keeps a pipeline in order while cross-slot transactions lock its keys. A lock can appear at any time, so the proxy
 * and the node's module use go-back-N:
 *
 *   1. A follower is a request that is sent while an earlier one of the same client and slot is in flight. It carries a
 *      tag with the number of the last rejection that its link has read.
 *   2. The module rejects a follower if the slot has had a later rejection. So nothing overtakes a rejected request.
 *   3. The rejected requests are parked. The first backs off, and the others wait for it.
 *   4. They are resent with a slow start: one at first, and one more for each that succeeds.
 *
 * The retries continue until request-timeout. `module` is always the state of the request's link.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/routing.h"

/* Returns true if a lock could reorder the pipeline of this active request, so that a follower needs its tag. */
bool kw_order_locks_may_reorder(const struct kw_request *req, enum kw_module_state module);
/* Returns true if the request can carry that tag. Otherwise, it must wait for the earlier requests. */
bool kw_order_locks_can_tag(const struct kw_request *req, enum kw_module_state module);

/* Reports that a lock has rejected the request, or evicted it while it was blocked. Call it before the next three. */
void kw_order_locks_note_rejection(struct kw_request *req, enum kw_module_state module, bool by_replica);
/* Returns true if it should fail now, because the lock probably belongs to a transaction that an operator must resolve.
 */
bool kw_order_locks_is_futile(const struct kw_request *req);
/* Parks it for its retry. It must keep the error that its client gets if the retry comes too late. */
void kw_order_locks_resend(struct kw_request *req, bool was_evicted);
/* Only counts the wait, for a request that other code resends. */
void kw_order_locks_count_wait(struct kw_request *req);

/* Returns the delay before the next attempt of a command that has been rejected this many times. Thread-safe. */
uint64_t kw_order_locks_backoff_us(unsigned rejections);

/* Records that a parked transaction has locks in the slot. For a second, all workers then stop waiting for them. */
void kw_order_locks_note_parked_txn(struct kw_worker *worker, unsigned slot);
/* Returns the number of such slots. `now_us` is from kw_clock_us(). Thread-safe. */
unsigned kw_order_locks_count_parked_slots(uint64_t now_us);
