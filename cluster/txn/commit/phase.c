/* The allowed transitions between phases, their invariants, and the transitions that many phases share. */
#include "cluster/txn/commit/phase.h"

#include "base/sm.h"
#include "cluster/txn/state/reply.h"

enum {
    FIRST_RETRY_DELAY_US = 250,
    MAX_DOUBLINGS = 8,
    ABANDON_US = 5 * 1000 * 1000, /* after the timeout, before the rest is left to a recovery */
};

#define PHASE(name) KW_SM_BIT(KW_PHASE_##name)
#define RELEASE     (PHASE(RELEASING_HOME) | PHASE(RELEASING))

/* Checks the state on entry to a phase. These conditions must hold whatever the nodes have replied. */
static void check_invariants(const void *object) {
    const struct kw_txn *txn = object;
    const struct kw_txn_attempt *attempt = &txn->attempt;
    const struct kw_txn_hops *hops = &txn->hops;
    uint32_t phase = KW_SM_BIT(txn->phase);
    KW_ASSERT(txn->outstanding == 0 && (!txn->unsent || txn->abandoned));
    KW_ASSERT(hops->cursor <= txn->program.command_count && !hops->segment_count == !hops->segments.len);
    KW_ASSERT(!attempt->distributed || attempt->can_lock);
    KW_ASSERT(!hops->takes_lock || hops->locked_on_demand);
    KW_ASSERT(!txn->recovering || txn->replied);
    /* Only the original coordinator starts an attempt, and each attempt commits at most once. */
    if (phase & (PHASE(STARTING) | PHASE(DRAFTING) | PHASE(LOCKING) | PHASE(BEGINNING)))
        KW_ASSERT(!txn->recovering && !attempt->committed);
    if (phase & (PHASE(HOPPING) | PHASE(ACQUIRING) | PHASE(CONFIRMING))) KW_ASSERT(txn->program.needs_hops);
    if (phase & PHASE(COPYING)) KW_ASSERT(txn->hops.copy);
    if (phase & PHASE(LOCKING)) KW_ASSERT(attempt->can_lock);
    if (phase & PHASE(RELEASING_HOME)) KW_ASSERT(attempt->committed);
    if (phase & PHASE(VERIFYING)) KW_ASSERT(!txn->recovering);
    if (phase & PHASE(PURGING)) KW_ASSERT(txn->recovering && !attempt->committed);
}

static const struct kw_sm txn_sm = {
    /* A recovery starts with RESOLVING. */
    .next[KW_PHASE_STARTING] =
        PHASE(STARTING) | PHASE(DRAFTING) | PHASE(READING) | PHASE(LOCKING) | PHASE(BEGINNING) | PHASE(RESOLVING),
    .next[KW_PHASE_DRAFTING] = PHASE(DRAFTING) | PHASE(STARTING),
    .next[KW_PHASE_READING] = PHASE(READING) | PHASE(CHECKING_READS) | RELEASE,
    .next[KW_PHASE_CHECKING_READS] = PHASE(CHECKING_CLIENT) | RELEASE,
    .next[KW_PHASE_LOCKING] = PHASE(CHECKING_CLIENT) | PHASE(BEGINNING) | RELEASE,
    .next[KW_PHASE_CHECKING_CLIENT] = PHASE(BEGINNING) | RELEASE,
    .next[KW_PHASE_BEGINNING] =
        PHASE(RESOLVING) | PHASE(APPLYING) | PHASE(HOPPING) | PHASE(COPYING) | PHASE(ACQUIRING) | RELEASE,
    .next[KW_PHASE_RESOLVING] = PHASE(RESOLVING) | PHASE(APPLYING) | PHASE(HOPPING) | PHASE(PURGING) | RELEASE,
    .next[KW_PHASE_APPLYING] = PHASE(APPLYING) | PHASE(VERIFYING) | PHASE(PARKING) | RELEASE,
    .next[KW_PHASE_HOPPING] = PHASE(APPLYING) | PHASE(HOPPING) | PHASE(COPYING) | PHASE(ACQUIRING) | PHASE(VERIFYING) |
                              PHASE(PARKING) | RELEASE,
    .next[KW_PHASE_COPYING] = PHASE(COPYING) | PHASE(HOPPING) | PHASE(ACQUIRING) | RELEASE,
    .next[KW_PHASE_ACQUIRING] = PHASE(ACQUIRING) | PHASE(CONFIRMING) | PHASE(HOPPING) | RELEASE,
    .next[KW_PHASE_CONFIRMING] = PHASE(CONFIRMING) | PHASE(ACQUIRING) | PHASE(HOPPING) | RELEASE,
    .next[KW_PHASE_VERIFYING] = PHASE(VERIFYING) | RELEASE,
    .next[KW_PHASE_RELEASING_HOME] = RELEASE,
    .next[KW_PHASE_RELEASING] = PHASE(RELEASING) | PHASE(STARTING),
    .from_any = PHASE(FINISHED), /* any phase can be abandoned */
    .invariant = check_invariants,
};

void kw_txn_phase_enter(struct kw_txn *txn, enum kw_txn_phase phase, uint64_t plan_us) {
    if (phase != txn->phase) txn->retries = 0;
    txn->planned = false;
    txn->plan_us = plan_us;
    (void)kw_txn_state_random(txn);
    KW_SM_MOVE(&txn_sm, txn, phase, phase);
    /* Each renewal publishes `wait.holder`, for operators and for the deadlock detection of 0.2.0 proxies. */
    if (!kw_txn_awaits_key(txn)) txn->wait.holder[0] = '\0';
}

void kw_txn_phase_advance(struct kw_txn *txn, enum kw_txn_phase phase) {
    kw_txn_phase_enter(txn, phase, 0);
    txn->retries = 0;
}

void kw_txn_phase_repeat(struct kw_txn *txn, uint64_t max_delay_us) {
    uint64_t delay_us = max_delay_us;
    if (txn->retries < MAX_DOUBLINGS) delay_us = MIN((uint64_t)FIRST_RETRY_DELAY_US << txn->retries, max_delay_us);
    txn->retries++;

    bool gives_up = txn->time.now_us > kw_txn_due_us(txn, &txn->time) + ABANDON_US;
    kw_txn_phase_enter(txn, gives_up ? KW_PHASE_FINISHED : txn->phase, txn->time.now_us + delay_us);
}

void kw_txn_phase_release(struct kw_txn *txn) {
    kw_txn_phase_advance(txn, KW_PHASE_RELEASING);
}

/*
 * The record must be deleted before any other lock is released, because it confirms tentative locks. Otherwise:
 *
 *   1. A recovery finishes the transaction, and releases an undeclared key while the record still exists.
 *   2. The stalled coordinator resumes, locks that key again, and finds the record.
 *   3. It repeats a hop that has already run.
 */
void kw_txn_phase_release_home_first(struct kw_txn *txn) {
    bool holds_record = txn->attempt.committed && kw_slot_set_has(&txn->attempt.locked, txn->home_slot);
    kw_txn_phase_advance(txn, holds_record ? KW_PHASE_RELEASING_HOME : KW_PHASE_RELEASING);
}

/* The transaction cannot continue, and holding its locks forever would be worse than aborting it. */
static void fail(struct kw_txn *txn) {
    kw_txn_reply_node_error(txn);
    bool may_be_partial = txn->hops.has_written || !txn->program.needs_hops;
    if (may_be_partial) txn->summary.fault = txn->detail.data + 1;
    kw_txn_phase_release_home_first(txn);
}

/*
 * A parked script that may still need an undeclared key must keep the token. Otherwise, the next holder could lock that
 * key and wait for one of the parked script's, and a retry would deadlock. That holds up all scripts that need the
 * token, so one that has not written is aborted instead. No coordinator can be past the hop that its node has parked.
 */
static void park(struct kw_txn *txn) {
    if (kw_txn_state_may_need_token(txn) && !txn->hops.has_written) {
        kw_txn_reply_error(
            txn, "ERR ",
            "A node failed twice while it ran this script, so Keyway has aborted it. Nothing was changed. "
            "Check the nodes' logs before you call it again.");
        kw_txn_phase_release_home_first(txn);
        return;
    }
    txn->summary.parked = true;
    kw_txn_reply_parked(txn);
    kw_txn_phase_advance(txn, KW_PHASE_PARKING);
}

bool kw_txn_phase_ensure_success(struct kw_txn *txn) {
    switch (txn->status) {
    case KW_STATUS_OK: return true;
    case KW_STATUS_GONE:
        kw_txn_reply_lost(txn);
        kw_txn_phase_release_home_first(txn);
        return false;
    case KW_STATUS_ERROR: fail(txn); return false;
    case KW_STATUS_PARKED:
        if (!kw_txn_counts_attempts(txn)) break;
        park(txn);
        return false;
    case KW_STATUS_RECORDED:
        txn->progress_us = txn->time.now_us;
        kw_txn_phase_advance(txn, txn->phase);
        return false;
    case KW_STATUS_QUEUED:
        txn->progress_us = txn->time.now_us; /* the node's turns keep moving */
        break;
    default: break;
    }
    kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
    return false;
}
