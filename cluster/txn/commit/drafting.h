/* Copies the large values of RENAME and COPY between two attempts, so that their keys are locked only briefly. */
#pragma once

#include "cluster/txn/state/state.h"

/* Returns true if a draft needs more parts before the next attempt. */
bool kw_txn_drafting_is_due(const struct kw_txn *txn);

/* Ends one round of the phase DRAFTING. */
void kw_txn_drafting_end_round(struct kw_txn *txn);

/* Lets a copy that has not started begin with a draft of its value, if there is one. */
void kw_txn_drafting_offer(struct kw_txn *txn, struct kw_txn_copy *copy);
