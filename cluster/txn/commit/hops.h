/* Runs a program from shard to shard. Each end function ends one phase, when all its steps have their outcomes. */
#pragma once

#include "cluster/txn/state/state.h"

/* Returns true, and sets the reply, if the script that has just been suspended must not continue. */
bool kw_txn_hops_try_stop(struct kw_txn *txn);

/* Chooses the phase that follows a successful hop of a transaction with locks. */
void kw_txn_hops_continue(struct kw_txn *txn);

void kw_txn_hops_end_hopping(struct kw_txn *txn);
void kw_txn_hops_end_copying(struct kw_txn *txn);
