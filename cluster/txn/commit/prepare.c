/*
 * Isolates an attempt from other transactions, in one of two ways. Nothing has been written yet, so any failure ends
 * the attempt. CHECKING_CLIENT runs only if the client watches keys.
 *
 *   READING ... -> CHECKING_READS -> CHECKING_CLIENT -> the reply
 *   LOCKING -> CHECKING_CLIENT -> BEGINNING
 */
#include "cluster/txn/commit/prepare.h"

#include <string.h>

#include "cluster/txn/commit/attempt.h"
#include "cluster/txn/commit/hops.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"
#include "cluster/txn/steps/segment.h"

/* ---- Reading under WATCH */

static void abort_reading(struct kw_txn *txn) {
    if (txn->status == KW_STATUS_WRITE) {
        const char *reason = "";
        txn->tries_reads = false;
        if (kw_txn_attempt_check_locking(txn, &reason) == KW_TXN_LOCKING_UNAVAILABLE)
            kw_txn_reply_error(txn, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    }
    if (txn->status == KW_STATUS_CONFLICT) txn->failed_reads++;
    kw_txn_attempt_abort(txn);
}

void kw_txn_prepare_end_reading(struct kw_txn *txn) {
    bool has_more = txn->program.needs_hops && txn->hops.cursor < txn->program.command_count;
    if (txn->status != KW_STATUS_OK) {
        abort_reading(txn);
    } else if (!has_more) {
        kw_txn_phase_advance(txn, KW_PHASE_CHECKING_READS);
    } else if (txn->replied || kw_txn_hops_try_stop(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_FINISHED);
    } else if (txn->attempt.can_lock && kw_txn_segment_is_long(txn)) {
        txn->tries_reads = false; /* only a hop under locks can resume a script */
        kw_txn_attempt_retry(txn);
    } else if (txn->attempt.can_lock && !kw_txn_attempt_prefers_reading(txn)) {
        kw_txn_attempt_retry(txn); /* it has found too many keys to watch */
    } else {
        kw_txn_phase_advance(txn, KW_PHASE_READING);
    }
}

static void finish_reading(struct kw_txn *txn) {
    kw_txn_reply_results(txn);
    kw_txn_phase_advance(txn, KW_PHASE_FINISHED);
}

/*
 * The results count only if no key has changed since it was read. Otherwise, a read could see one account before a
 * transfer, and the other account after it.
 */
void kw_txn_prepare_end_checking_reads(struct kw_txn *txn) {
    KW_ASSERT(!txn->attempt.locks_home);
    if (txn->status != KW_STATUS_OK) {
        txn->failed_reads++;
        kw_txn_attempt_record_conflict(txn);
        kw_txn_attempt_retry(txn);
    } else if (txn->options.client_watches) {
        kw_txn_phase_advance(txn, KW_PHASE_CHECKING_CLIENT);
    } else {
        finish_reading(txn);
    }
}

/* ---- Locking */

/* A client that has been told that nothing was changed may repeat its request, so this one must not commit anymore. */
static bool may_commit(const struct kw_txn *txn) {
    return txn->status == KW_STATUS_OK && !txn->replied;
}

void kw_txn_prepare_end_locking(struct kw_txn *txn) {
    static const struct kw_slot_set no_slots;
    if (may_commit(txn)) {
        txn->attempt.distributed = memcmp(&txn->attempt.locked, &no_slots, sizeof(no_slots)) != 0;
        txn->attempt.locking_us = kw_txn_attempt_age_us(txn);
        kw_txn_phase_advance(txn, txn->options.client_watches ? KW_PHASE_CHECKING_CLIENT : KW_PHASE_BEGINNING);
    } else {
        kw_txn_attempt_abort(txn);
    }
}

/*
 * The watches are checked after all keys are locked, including those on the home shard. Otherwise, another client could
 * change a watched key between the check and BEGIN, and EXEC would still succeed.
 */
void kw_txn_prepare_end_checking_client(struct kw_txn *txn) {
    if (!may_commit(txn)) {
        kw_txn_attempt_abort(txn);
    } else if (txn->attempt.locks_home) {
        kw_txn_phase_advance(txn, KW_PHASE_BEGINNING);
    } else {
        finish_reading(txn);
    }
}
