/*
 * BEGIN decides a transaction: it runs the home shard's commands and writes the record, atomically. A batch then
 * applies its commands on the other shards, and any other program continues in hops (hops.c).
 *
 * If the reply to BEGIN is lost, RESOLVE asks the home shard. It finds the record, or leaves a tombstone that stops a
 * delayed BEGIN. Without the tombstone:
 *
 *   1. BEGIN is delayed, and its connection breaks.
 *   2. RESOLVE finds no record, so the coordinator releases its locks, and commits a second attempt.
 *   3. The first BEGIN arrives, and runs the home shard's commands again.
 *
 * A BEGIN without locks on other shards can finish without a record. It has a mark instead, and RESOLVE returns its
 * fate.
 */
#include "cluster/txn/commit/decision.h"

#include "cluster/txn/commit/attempt.h"
#include "cluster/txn/commit/hops.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/commit/recovery.h"
#include "cluster/txn/state/reply.h"
#include "cluster/txn/steps/outcome.h"

enum { TOMBSTONE_US = 20 * 1000 * 1000 }; /* less than TOMBSTONE_MS in module/txn/locks/step_record.c */

/*
 * The keys on the home shard are not locked before BEGIN, so one of their slots can migrate after LOCK. The transaction
 * would then commit with a key on another shard that it has not locked.
 */
bool kw_txn_decision_may_begin(const struct kw_txn *txn) {
    if (kw_txn_has_reply(txn)) return false;
    return txn->tries_home || !kw_txn_state_has_remote_key(txn, &txn->attempt.locked);
}

/* Returns true if BEGIN may have written a record. A script does that when it turns out to need another shard. */
static bool may_have_record(const struct kw_txn *txn) {
    if (txn->attempt.distributed) return true;
    return txn->attempt.can_lock && txn->program.needs_hops;
}

static bool can_resolve(const struct kw_txn *txn) {
    return may_have_record(txn) || kw_txn_mark_is_set(&txn->attempt.mark);
}

static void handle_failed_begin(struct kw_txn *txn) {
    if (txn->tries_home) {
        if (txn->status == KW_STATUS_RESTART || txn->status == KW_STATUS_WRITE) txn->tries_home = false;
        kw_txn_attempt_abort(txn); /* even a lost step has changed nothing */
    } else if (txn->status != KW_STATUS_LOST) {
        kw_txn_attempt_abort(txn);
    } else if (can_resolve(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_RESOLVING);
    } else {
        kw_txn_reply_unless_repeatable(txn);
        kw_txn_attempt_retry(txn);
    }
}

static void commit_batch(struct kw_txn *txn) {
    txn->attempt.committed = txn->attempt.distributed;
    txn->progress_us = txn->time.now_us;
    if (txn->attempt.committed) kw_slot_set_add(&txn->attempt.locked, txn->home_slot);
    kw_txn_phase_advance(txn, KW_PHASE_APPLYING);
}

void kw_txn_decision_end_beginning(struct kw_txn *txn) {
    if (txn->status != KW_STATUS_OK) {
        handle_failed_begin(txn);
    } else if (!txn->program.needs_hops) {
        commit_batch(txn);
    } else if (txn->attempt.committed && !txn->attempt.distributed) {
        /*
         * BEGIN was not expected to commit, so it has not been replicated. If the next hop wrote on another shard now,
         * a failover could lose the record and the first hop's writes. So the result is fetched again, with a wait.
         */
        kw_txn_recovery_continue_from_record(txn);
    } else {
        kw_txn_hops_continue(txn);
    }
}

/*
 * Returns true if the absence of a record proves that BEGIN never ran. Without other shards' locks, BEGIN can finish
 * without leaving one. And a recovery may have finished the transaction so long ago that its tombstone has expired.
 * A second attempt would repeat the writes in both cases.
 */
static bool is_abort_certain(const struct kw_txn *txn) {
    return txn->attempt.distributed && kw_txn_attempt_age_us(txn) < TOMBSTONE_US;
}

/* A migration may have taken a key to another shard, with a write that the replica of this one has never got. */
static bool is_proven_lost(const struct kw_txn *txn) {
    return txn->attempt.fate == KW_TXN_FATE_LOST && !kw_txn_state_has_remote_key(txn, NULL);
}

static bool has_kept_results(const struct kw_txn *txn) {
    return kw_txn_kept_is_only_run(txn->program.needs_hops ? &txn->hops.kept : &txn->replies[0].kept);
}

static void end_without_record(struct kw_txn *txn) {
    if (txn->attempt.fate == KW_TXN_FATE_SURVIVED && has_kept_results(txn)) {
        kw_txn_outcome_use_kept(txn);
        kw_txn_reply_results(txn);
        kw_txn_phase_release(txn);
        return;
    }
    if (!is_abort_certain(txn) && !is_proven_lost(txn)) {
        kw_txn_reply_unless_repeatable(txn);
    } else if (kw_txn_program_may_write(&txn->program) && !txn->watches_consumed) {
        txn->summary.lost_runs++; /* with watches, EXEC returns a null instead */
    }
    kw_txn_attempt_retry(txn);
}

/* A transaction with a record must finish, so RESOLVE is repeated. Otherwise, only the client's reply is at stake. */
static void handle_failed_resolve(struct kw_txn *txn) {
    if (txn->status < KW_STATUS_NOMODULE || may_have_record(txn)) {
        kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
        return;
    }
    kw_txn_reply_unless_repeatable(txn);
    kw_txn_attempt_retry(txn);
}

void kw_txn_decision_end_resolving(struct kw_txn *txn) {
    if (txn->recovering) {
        kw_txn_recovery_end_check(txn);
        return;
    }
    switch (txn->status) {
    case KW_STATUS_COMMITTED:
        /* An attempt sends one BEGIN, and no recovery sends any. So the run that wrote the record is the kept one. */
        if (!txn->program.needs_hops) kw_txn_outcome_use_kept(txn); /* a hop's result is in the record */
        kw_txn_recovery_continue_from_record(txn);
        break;
    case KW_STATUS_GONE:
        kw_txn_reply_lost(txn);
        kw_txn_phase_release(txn);
        break;
    case KW_STATUS_ABORTED: end_without_record(txn); break;
    default: handle_failed_resolve(txn);
    }
}

/* Returns true if the client still waits for a command whose only reply is unconfirmed. */
static bool needs_kept_reply(const struct kw_txn *txn) {
    if (kw_txn_has_reply(txn)) return false;
    for (size_t i = 0; i < txn->program.command_count - txn->program.deferred_count; i++) {
        if (txn->replies[i].len == 0 && kw_txn_kept_is_only_run(&txn->replies[i].kept)) return true;
    }
    return false;
}

void kw_txn_decision_end_applying(struct kw_txn *txn) {
    if (!kw_txn_phase_ensure_success(txn)) return;
    if (needs_kept_reply(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_VERIFYING);
        return;
    }
    kw_txn_reply_results(txn);
    kw_txn_phase_release(txn);
}
