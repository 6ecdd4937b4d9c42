/* Moves a coordinator from one phase to the next. No step may be outstanding. */
#pragma once

#include "cluster/txn/state/state.h"

/* The longest pauses before a retry: after a conflict, and after any other failure. */
enum { KW_TXN_MAX_BACKOFF_US = 4000, KW_TXN_MAX_RETRY_DELAY_US = 20000 };

/* Performs every phase transition. The phase's steps are created no earlier than `plan_us`. */
void kw_txn_phase_enter(struct kw_txn *txn, enum kw_txn_phase phase, uint64_t plan_us);

/* Starts a phase at once, with no retries counted. */
void kw_txn_phase_advance(struct kw_txn *txn, enum kw_txn_phase phase);

/* Repeats the current phase after a delay. Long after the timeout, leaves the transaction to a recovery instead. */
void kw_txn_phase_repeat(struct kw_txn *txn, uint64_t max_delay_us);

/* Releases the locks on all shards at once. Use it only if no coordinator could run or lock anything again. */
void kw_txn_phase_release(struct kw_txn *txn);

/* Releases the home shard, which has the record, and then the others. */
void kw_txn_phase_release_home_first(struct kw_txn *txn);

/* Returns true if a phase after the commit point has succeeded. Otherwise, it has chosen the next phase. */
bool kw_txn_phase_ensure_success(struct kw_txn *txn);
