/*
 * Waits for the lock of an undeclared key, and breaks deadlocks.
 *
 *   ACQUIRING -> CONFIRMING -> HOPPING                       if it gets the lock
 *   ACQUIRING -> CONFIRMING -> INSPECTING ... -> ACQUIRING   at intervals, while it waits
 *
 * CONFIRMING checks that the record still exists, and writes to it which transaction this one waits for. INSPECTING
 * follows those entries from record to record.
 */
#include "cluster/txn/commit/acquisition.h"

#include <limits.h>
#include <string.h>

#include "cluster/txn/commit/attempt.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"

enum { MAX_WAIT_CHAIN = 32, DEADLOCK_CHECK_US = 50 * 1000 };

/* A transaction that has not written can still be rolled back. One that has written must wait, however long it takes.
 */
static bool should_roll_back(const struct kw_txn *txn) {
    if (txn->hops.has_written) return false;
    if (txn->wait.holder_is_parked) return true;
    return txn->is_outdated && !txn->recovering;
}

static void wait_for_holder(struct kw_txn *txn) {
    if (txn->time.now_us - txn->wait.blocked_us <= DEADLOCK_CHECK_US) {
        kw_txn_phase_repeat(txn, KW_TXN_MAX_BACKOFF_US);
        return;
    }
    txn->wait.blocked_us = txn->time.now_us;
    kw_txn_phase_advance(txn, KW_PHASE_CONFIRMING);
}

/*
 * A new lock has a nonce, and must be confirmed before its hop. Without that:
 *
 *   1. The coordinator stalls, and a recovery finishes the transaction and releases its locks.
 *   2. The coordinator resumes, finds the key free, and locks it.
 *   3. Its hop finds no stored result, and repeats its writes.
 */
void kw_txn_acquisition_end_acquiring(struct kw_txn *txn) {
    txn->hops.acquired = txn->status == KW_STATUS_OK;
    if (txn->hops.acquired) txn->wait.holder[0] = '\0';
    if (txn->wait.holder_is_parked) kw_txn_reply_parked(txn);

    if (should_roll_back(txn)) {
        kw_txn_attempt_retry(txn);
    } else if (txn->status == KW_STATUS_CONFLICT) {
        wait_for_holder(txn);
    } else if (kw_txn_phase_ensure_success(txn)) {
        bool is_tentative = txn->hops.nonce[0] != '\0';
        kw_txn_phase_advance(txn, is_tentative ? KW_PHASE_CONFIRMING : KW_PHASE_HOPPING);
    }
}

void kw_txn_acquisition_end_confirming(struct kw_txn *txn) {
    if (!kw_txn_phase_ensure_success(txn)) return;
    if (txn->hops.acquired || txn->hops.at_home) {
        kw_txn_phase_advance(txn, KW_PHASE_HOPPING);
        return;
    }
    memcpy(txn->wait.inspected, txn->wait.holder, sizeof(txn->wait.inspected));
    txn->wait.chain_length = 0;
    txn->wait.is_victim = true;
    kw_txn_phase_advance(txn, KW_PHASE_INSPECTING);
}

/* A victim that has not written starts over. Otherwise, the call that it is waiting to make fails. */
static void break_deadlock(struct kw_txn *txn) {
    txn->options.takes_token = true;
    txn->options.token_levels = UINT_MAX;
    if (!txn->hops.has_written) {
        kw_txn_attempt_retry(txn);
        return;
    }
    txn->hops.deadlocked = txn->hops.at_home = true;
    txn->renew_us = 0; /* withdraws the wait from the record now */
    kw_txn_phase_advance(txn, KW_PHASE_HOPPING);
}

enum chain { CHAIN_ENDS, CHAIN_CONTINUES, CHAIN_IS_CYCLE };

/* Counts the link that the last step has read. A chain that is too long may be a cycle of other transactions. */
static enum chain follow_chain(struct kw_txn *txn) {
    if (txn->status != KW_STATUS_OK) return CHAIN_ENDS;
    if (++txn->wait.chain_length > MAX_WAIT_CHAIN) return CHAIN_ENDS;
    if (!kw_txn_id_parse(kw_arg_of(txn->wait.inspected)).is_valid) return CHAIN_ENDS;
    return strcmp(txn->wait.inspected, txn->id) == 0 ? CHAIN_IS_CYCLE : CHAIN_CONTINUES;
}

void kw_txn_acquisition_end_inspecting(struct kw_txn *txn) {
    enum chain chain = follow_chain(txn);
    if (chain == CHAIN_CONTINUES) {
        kw_txn_phase_advance(txn, KW_PHASE_INSPECTING);
    } else if (chain == CHAIN_IS_CYCLE && txn->wait.is_victim) {
        break_deadlock(txn);
    } else {
        kw_txn_phase_advance(txn, KW_PHASE_ACQUIRING);
    }
}
