/* Applies cluster/catalog/repeat_rule.h to a transaction whose step has lost its node. */
#pragma once

#include "cluster/txn/state/types.h"

/* Updates the history of one member, whose commands have this risk, when its batch has been canceled. */
void kw_txn_suspicion_pass_on(struct kw_txn_history *member, const struct kw_txn_summary *batch,
                              enum kw_repeat_risk risk);

/* Takes a call that runs commands and has got no reply. Returns false if its node is known to be unharmed. */
bool kw_txn_suspicion_record(struct kw_txn *txn, const struct kw_txn_call *call);

/* Makes the transaction share the history of requests that have been merged into it. */
void kw_txn_suspicion_inherit(struct kw_txn *txn, struct kw_txn_history history);
