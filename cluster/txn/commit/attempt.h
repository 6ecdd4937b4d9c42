/* Starts the attempts of a transaction, and rolls them back. Only the original coordinator makes attempts. */
#pragma once

#include "cluster/txn/state/state.h"

/* Ends KW_PHASE_STARTING: chooses how the attempt isolates itself, and gives it an ID. */
void kw_txn_attempt_start(struct kw_txn *txn);

/* Returns whether the next attempt can take locks. If not, sets `*reason` to a static message for the client. */
enum kw_txn_locking kw_txn_attempt_check_locking(const struct kw_txn *txn, const char **reason);

/* Returns true if the next attempt reads under WATCH, even if it could take locks. */
bool kw_txn_attempt_prefers_reading(const struct kw_txn *txn);

/* Rolls back an attempt that has changed nothing. Another one follows the release, unless the client has a reply. */
void kw_txn_attempt_retry(struct kw_txn *txn);

/* Likewise after a step before the commit point has failed. txn->status decides whether the client gets an error. */
void kw_txn_attempt_abort(struct kw_txn *txn);

/* Counts an attempt that was lost to another transaction. After a few, the next ones reserve their keys. */
void kw_txn_attempt_record_conflict(struct kw_txn *txn);

/* Gives up without a reply. The caller knows that no command has run. Returns false if it is too late for that. */
bool kw_txn_attempt_cancel(struct kw_txn *txn);

/* Ends KW_PHASE_RELEASING_HOME or KW_PHASE_RELEASING. */
void kw_txn_attempt_end_releasing(struct kw_txn *txn);
