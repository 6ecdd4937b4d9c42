/* Runs several transactions as one. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Returns true if the transaction fits into scheduler->pipelined. */
bool kw_txn_batch_has_room(const struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *queued);

/* Adds it there. */
void kw_txn_batch_add(struct kw_txn_scheduler *scheduler, struct kw_queued_txn *queued);

/* Starts scheduler->pipelined as one or more batches, possibly on another worker, and empties it. */
void kw_txn_batch_submit(struct kw_txn_scheduler *scheduler);

/* Cancels a batch whose last attempt has failed, unless its members are better off together. */
void kw_txn_batch_review(struct kw_txn_run *run);

/* Hands each member whose outcome is known back to its client's worker. `reply` is the batch's own, or NULL. */
void kw_txn_batch_report(struct kw_txn_run *run, const struct kw_str *reply);
