/* Decides which transactions can share a batch, and combines them. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Each member has at least one key, so this also limits their number. */
enum { KW_TXN_MERGE_MAX_KEYS = 1000 };

/* Returns a batch with one member. */
struct kw_txn_batch kw_txn_merge_batch_of(struct kw_queued_txn *queued);

/* Returns true if two batches, neither of which is empty, are compatible and small enough to run as one. */
bool kw_txn_merge_can_append(const struct kw_worker *worker, const struct kw_txn_batch *batch,
                             const struct kw_txn_batch *other);

/* Links the members of `other` after those of `batch`, which may be empty. */
void kw_txn_merge_append(struct kw_txn_batch *batch, struct kw_txn_batch other);

/* Returns true if conflicts are rare enough for a batch with several members like this one, but without common keys. */
bool kw_txn_merge_is_worthwhile(const struct kw_txn_run *run);

/* Returns true if the batch of a queued run is worth adding to that of `run`, which is about to start. */
bool kw_txn_merge_attracts(const struct kw_txn_run *run, const struct kw_txn_run *other);

/* Does that. The caller must then remove `other` from the queue, and free it. */
void kw_txn_merge_absorb(struct kw_txn_run *run, struct kw_txn_run *other);

/* Cancels a batch if an unresponsive shard delays only some of its members. Returns true if it did. */
bool kw_txn_merge_regroup(struct kw_txn_run *run);
