/* Continues a transaction from its ID or its record. */
#pragma once

#include "cluster/txn/state/types.h"

/*
 * Recovers the transaction `id`, which holds a lock in `slot`, unless its coordinator turns out to be alive. Returns
 * NULL if `id` is malformed or not overdue yet. A recovery has no reply.
 */
struct kw_txn *kw_txn_recovery_start(const struct kw_arg *id, unsigned slot, const struct kw_txn_options *options,
                                     const struct kw_txn_time *time);

/* The following functions are for the coordinator. */

/* Continues from the transaction record alone, without the reply to BEGIN. */
void kw_txn_recovery_continue_from_record(struct kw_txn *txn);

/* Ends a recovery's KW_PHASE_RESOLVING. */
void kw_txn_recovery_end_check(struct kw_txn *txn);
