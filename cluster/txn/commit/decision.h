/* The commit point, and the rest of a batch. Each end function ends one phase, when all its steps have their outcomes.
 */
#pragma once

#include "cluster/txn/state/state.h"

/* Call this just before BEGIN is planned. Returns false if the attempt must be rolled back instead. */
bool kw_txn_decision_may_begin(const struct kw_txn *txn);

void kw_txn_decision_end_beginning(struct kw_txn *txn);
void kw_txn_decision_end_resolving(struct kw_txn *txn);
void kw_txn_decision_end_applying(struct kw_txn *txn);
