/*
 * Decides what becomes of a transaction whose coordinator has died. If its home shard has a record whose heartbeat has
 * stopped, the recovery finishes it. If there is no record, it has not committed, and the recovery releases its locks.
 */
#include "cluster/txn/commit/recovery.h"

#include <string.h>

#include "cluster/slot.h"
#include "cluster/txn/commit/phase.h"

void kw_txn_recovery_continue_from_record(struct kw_txn *txn) {
    txn->attempt.committed = txn->attempt.can_lock = true;
    txn->progress_us = txn->time.now_us;
    kw_txn_state_rewind_hops(&txn->hops);
    kw_slot_set_add(&txn->attempt.locked, txn->home_slot);
    if (txn->attempt.has_token) kw_slot_set_add(&txn->attempt.locked, KW_TXN_TOKEN_SLOT);
    for (size_t i = 0; i < txn->program.key_count && txn->recovering; i++) {
        kw_slot_set_add(&txn->attempt.locked, txn->program.keys[i]->slot);
    }
    kw_txn_phase_enter(txn, txn->program.needs_hops ? KW_PHASE_HOPPING : KW_PHASE_APPLYING, 0);
}

void kw_txn_recovery_end_check(struct kw_txn *txn) {
    if (txn->status == KW_STATUS_ABORTED || txn->status == KW_STATUS_GONE) {
        kw_txn_phase_enter(txn, KW_PHASE_PURGING, 0);
    } else if (txn->status != KW_STATUS_COMMITTED) {
        if (txn->status == KW_STATUS_ERROR) txn->summary.fault = txn->detail.data + 1;
        kw_txn_phase_enter(txn, KW_PHASE_FINISHED, 0); /* the sweeper tries again */
    } else if (txn->takes_over) {
        txn->summary.recovered = true;
        kw_txn_recovery_continue_from_record(txn);
    } else {
        txn->takes_over = txn->retries++ > 0;
        kw_txn_phase_enter(txn, KW_PHASE_RESOLVING,
                           txn->takes_over ? 0 : txn->time.now_us + KW_TXN_HEARTBEAT_TIMEOUT_US);
    }
}

struct kw_txn *kw_txn_recovery_start(const struct kw_arg *id, unsigned slot, const struct kw_txn_options *options,
                                     const struct kw_txn_time *time) {
    struct kw_txn_id_fields fields = kw_txn_id_parse(*id);
    /* A deadline far in the future comes from a skewed clock. An early recovery is safe. */
    bool is_early = fields.deadline_ms >= time->wall_ms && fields.deadline_ms <= time->wall_ms + KW_TXN_MAX_DEADLINE_MS;
    if (!fields.is_valid || is_early) return NULL;
    struct kw_txn *txn = kw_txn_state_new(&(struct kw_txn_program){.resp = 2}, options, time);
    memcpy(txn->id, id->data, id->len);
    txn->home_slot = fields.home_slot;
    txn->attempt.has_token = fields.has_token;
    txn->since_ms = fields.start_ms;
    txn->recovering = txn->replied = txn->crash.is_possible = true;
    txn->seen_slot = (uint16_t)slot;
    kw_txn_phase_enter(txn, KW_PHASE_RESOLVING, 0);
    return txn;
}
