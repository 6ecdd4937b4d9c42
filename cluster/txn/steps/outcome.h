/* Reads the nodes' replies to steps. */
#pragma once

#include "cluster/txn/state/state.h"

/* Records a step's outcome in the state, and returns its status. The arguments are those of kw_txn_on_outcome(). */
enum kw_txn_status kw_txn_outcome_record(struct kw_txn *txn, const struct kw_txn_step *step,
                                         enum kw_txn_outcome outcome, const struct kw_arg *reply);

/* Returns true if a heartbeat has renewed the record, or has found none that a recovery could be timing. */
bool kw_txn_outcome_delays_recovery(const struct kw_arg *reply);
/* Returns true if the reply to a heartbeat says that an operator wants the script to end. */
bool kw_txn_outcome_requests_abort(const struct kw_arg *reply);

/* Returns a static message for the client that explains why a node with this status rejects locks. */
const char *kw_txn_outcome_lock_failure(enum kw_txn_status status);

/* Uses each kept reply that has no other run as its command's reply. The caller has the proof that they survived. */
void kw_txn_outcome_use_kept(struct kw_txn *txn);

/* Returns true if a node's reply to a step has the status OK. */
bool kw_txn_outcome_is_success(const struct kw_arg *reply);

/* Returns true if the reply says that a first hop has given up, and has left no writes. */
bool kw_txn_outcome_is_restart(const struct kw_arg *reply);
