/*
 * Waits for the lock of an undeclared key. Only the token's holder does that, and no other transaction waits while it
 * has locks, so the wait cannot be part of a deadlock.
 *
 *   ACQUIRING -> CONFIRMING -> HOPPING      if it gets the lock
 *   ACQUIRING -> CONFIRMING -> ACQUIRING    at intervals, while it waits
 *
 * CONFIRMING checks that the record still exists, and writes to it which transaction this one waits for.
 */
#include "cluster/txn/commit/acquisition.h"

#include "cluster/txn/commit/attempt.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"

enum { CONFIRM_INTERVAL_US = 50 * 1000 };

/* A transaction that has not written can still be rolled back. One that has written must wait, however long it takes.
 */
static bool should_roll_back(const struct kw_txn *txn) {
    if (txn->hops.has_written) return false;
    if (txn->wait.holder_is_parked) return true;
    return txn->is_outdated && !txn->recovering;
}

static void wait_for_holder(struct kw_txn *txn) {
    if (txn->time.now_us - txn->wait.blocked_us <= CONFIRM_INTERVAL_US) {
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
    bool can_hop = txn->hops.acquired || txn->hops.at_home;
    kw_txn_phase_advance(txn, can_hop ? KW_PHASE_HOPPING : KW_PHASE_ACQUIRING);
}
