/*
 * Limits the size of batches by how often they meet locks. One locked key restarts an entire batch. If 600 clients
 * transfer money among 2,000 accounts, a batch of ten would hardly ever commit. Worker thread only.
 */
#pragma once

#include "proxy/txn/runs/run.h"

/* Record that a batch starts, and that its first attempt has met a lock. */
void kw_txn_conflict_rate_note_start(const struct kw_txn_run *run);
void kw_txn_conflict_rate_note_conflict(const struct kw_txn_run *run);

/* Returns true if a batch with this many keys is likely to commit at its first attempt. */
bool kw_txn_conflict_rate_allows(const struct kw_txn_scheduler *scheduler, size_t key_count);
