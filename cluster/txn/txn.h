/*
 * The coordinator of one cross-slot transaction: a state machine that decides which step to run on which shard, and
 * consumes the replies. It has no I/O or clock. docs/internals/transactions.md describes the protocol.
 *
 *   LOCK the other shards -> BEGIN on the home shard (the commit point) -> APPLY or HOP ... -> RELEASE
 *
 * Before the commit point, any failure releases the locks and starts a new attempt with a new ID. After it, the
 * transaction only rolls forward, and every step is idempotent, even with several concurrent coordinators. A
 * single-shard transaction consists of BEGIN alone, as does one that is expected to only read on its home shard. One
 * that reads from several shards runs optimistically, under WATCH instead of locks.
 *
 * The keys on the home shard are not locked if BEGIN finishes with them. That is always so in a batch. A script can
 * finish in BEGIN too, if LOCK has returned copies of its other keys. Its writes to those then become a batch.
 * Several scripts can share such a BEGIN (module/txn/hop/merged_scripts.c).
 *
 * A program that may use undeclared keys either finishes in BEGIN or is undone there, unless it holds the token.
 *
 * A step that has taken its node down twice is not sent again. Its transaction is parked, and keeps its locks.
 *
 * Each directory uses only those above it in this list:
 *
 *   wire/      transaction IDs and the nodes' errors
 *   blocking/  stream reads across slots that need no coordinator
 *   program/   a transaction's commands and keys
 *   state/     the coordinator's state, and the client's reply
 *   steps/     writes the requests of each phase, and reads the replies into the state
 *   commit/    the protocol, which chooses the next phase
 *
 * Other directories include this header for the coordinator. Not thread-safe.
 */
#pragma once

#include "cluster/txn/commit/recovery.h"
#include "cluster/txn/state/reply.h"
#include "cluster/txn/state/suspicion.h"
#include "cluster/txn/state/types.h"
#include "cluster/txn/steps/step.h"
#include "cluster/txn/wire/error.h"

/* Starts a transaction. `program` is moved into it and left empty. */
struct kw_txn *kw_txn_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                          const struct kw_txn_time *time);

/* Appends the program of `other`, and keeps the later timeout. Both must be merged, and not have started. */
void kw_txn_absorb(struct kw_txn *txn, const struct kw_txn *other);

/* Returns true if a transaction that has not started would time out instead of sending a step. */
bool kw_txn_is_overdue(const struct kw_txn *txn, const struct kw_txn_time *time);

/* Frees the transaction. No call may be outstanding. */
void kw_txn_free(struct kw_txn *txn);

/* Returns the next call to make now, or NULL. Also handles timeouts, so call it at kw_txn_wake_us() at the latest. */
struct kw_txn_call *kw_txn_next_call(struct kw_txn *txn, const struct kw_txn_time *time);

/*
 * Reports a call's outcome, exactly once. `reply` is the node's reply with KW_TXN_REPLIED and KW_TXN_UNCONFIRMED, and
 * an optional error with KW_TXN_NOT_SENT. A node must run a call at most once.
 */
void kw_txn_on_outcome(struct kw_txn *txn, struct kw_txn_call *call, enum kw_txn_outcome outcome,
                       const struct kw_arg *reply, const struct kw_txn_time *time);

/* Whether a transaction is in the middle of a script that has continued on another shard. */
enum kw_txn_script_state { KW_TXN_NO_SCRIPT, KW_TXN_SCRIPT_KILLABLE, KW_TXN_SCRIPT_HAS_WRITTEN };
enum kw_txn_script_state kw_txn_script_state(const struct kw_txn *txn);

/* Makes the transaction fail after its current hop, unless it has written or finished by then. */
void kw_txn_kill(struct kw_txn *txn);

/* Stops issuing calls and leaves any locks to a recovery. It finishes once the outstanding calls are reported. */
void kw_txn_abandon(struct kw_txn *txn);

/*
 * Gives up a transaction without a reply, and releases its locks. Its commands can then run separately. Returns false,
 * and does nothing, if they may have run. Each member must get its history from kw_txn_suspicion_pass_on().
 */
bool kw_txn_cancel(struct kw_txn *txn);

/*
 * Makes the transaction fail with TRYAGAIN instead of running its writes again. Call it when `lost_runs` in the summary
 * has increased, before the next kw_txn_next_call().
 */
void kw_txn_decline_resend(struct kw_txn *txn);

/* Returns true if the merged scripts from this index on will never run in this transaction, so they can run again. */
bool kw_txn_has_skipped(const struct kw_txn *txn, size_t index);

/* Returns true if it has ended and sent its last releases, so that later steps are likely to find its keys free. */
bool kw_txn_has_sent_releases(const struct kw_txn *txn);

/* Returns when kw_txn_next_call() has work even without an outcome, or UINT64_MAX. */
uint64_t kw_txn_wake_us(const struct kw_txn *txn);

/* Returns true if no call is outstanding and there will be no more. */
bool kw_txn_is_finished(const struct kw_txn *txn);

/*
 * Asks the transaction to roll back unless it has written. Returns true once it has had no effect, holds no locks and
 * has no step in flight, so that it can be freed.
 */
bool kw_txn_withdraw(struct kw_txn *txn);

/* Returns true while it is taking locks, waiting for them, or backing off after a conflict. */
bool kw_txn_is_locking(const struct kw_txn *txn);

/* Returns true while it copies a large value in advance. It holds no locks, and needs none for a while. */
bool kw_txn_is_drafting(const struct kw_txn *txn);

/* Returns true once the commit point has been replicated. */
bool kw_txn_is_committed(const struct kw_txn *txn);

/* Returns true if the next attempt is going to take locks. */
bool kw_txn_will_lock(const struct kw_txn *txn);

unsigned kw_txn_home_slot(const struct kw_txn *txn);

/* These are borrowed from the transaction. The ID is that of the current attempt. */
const char *kw_txn_get_id(const struct kw_txn *txn);
const struct kw_txn_program *kw_txn_get_program(const struct kw_txn *txn);
const struct kw_txn_summary *kw_txn_get_summary(const struct kw_txn *txn);
