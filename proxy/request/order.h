/*
 * Ordering state for one pass over pipeline->active: which slots have an earlier request in flight, on which link, and
 * which must wait.
 */
#pragma once

#include "proxy/core/request.h"

/* Marks each parked request that has a later request for its slot in flight. Call it before a pass. */
void kw_order_mark_later(struct kw_pipeline *pipeline);

void kw_order_begin(struct kw_worker *worker);
void kw_order_note_inflight(struct kw_worker *worker, const struct kw_request *req);
void kw_order_note_waiting(struct kw_worker *worker, const struct kw_request *req);

/*
 * Returns true if a parked request may be sent now. *prefer is the link that it must share with earlier ones, if any.
 */
bool kw_order_may_send(struct kw_worker *worker, const struct kw_request *req, struct kw_link **prefer);

/*
 * Returns true if a cross-slot transaction in these slots may start now. With `is_merged`, it joins the batch that this
 * pass starts, so it does not wait for the earlier members of that batch.
 */
bool kw_order_may_start(const struct kw_worker *worker, const uint16_t *slots, size_t count, bool is_merged);
void kw_order_note_txn(struct kw_worker *worker, const struct kw_request *req, const uint16_t *slots, size_t count,
                       bool is_merged);

/* Marks the rejected requests that `done` has overtaken on the same key. They can no longer run in order. */
void kw_order_note_ran(struct kw_request *done);
