/*
 * A hop runs the program on one shard, until it needs a key on another. The next hop starts at that key, once the key
 * is locked (acquisition.c), and once any large value that it needs has been copied there.
 *
 * All coordinators of a transaction must start the next hop at the same key, so only the last hop's result chooses it.
 */
#include "cluster/txn/commit/hops.h"

#include "cluster/slot.h"
#include "cluster/txn/commit/drafting.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"

bool kw_txn_hops_try_stop(struct kw_txn *txn) {
    if (!txn->killed || txn->hops.has_written) return false;
    kw_txn_reply_error(txn, "ERR ", "Script killed by user with SCRIPT KILL...");
    return true;
}

/*
 * A hop that locks its own key must not arrive after the transaction has finished:
 *
 *   1. The hop is delayed, and a recovery finishes the transaction and releases its locks.
 *   2. The hop arrives, finds its key free, locks it, and repeats its writes.
 *
 * So only the original coordinator sends one, and never repeats one that was lost. A retry or a recovery first leaves a
 * tombstone in the key's slot. A hop whose attempt may be recorded needs its lock first, too.
 */
static bool may_lock_in_hop(const struct kw_txn *txn) {
    return !txn->crash.is_possible && kw_txn_attempt_age_us(txn) < txn->deadline_ms * 1000ULL;
}

static bool holds_entry_key(const struct kw_txn *txn) {
    if (txn->hops.at_home || txn->hops.acquired) return true;
    const struct kw_txn_key *key = kw_txn_program_find_key(&txn->program, kw_txn_entry_key(txn));
    return key && key->declared;
}

static void lock_entry_key(struct kw_txn *txn) {
    struct kw_arg entry = kw_txn_entry_key(txn);
    /* A program without declared keys has moved its home to its first key, which does not count as a remote one. */
    bool has_chosen_home = txn->has_moved && kw_txn_program_find_key(&txn->program, entry);
    if (!has_chosen_home) txn->summary.used_remote = true;

    txn->hops.locked_on_demand = true;
    txn->hops.takes_lock = may_lock_in_hop(txn);
    if (!txn->hops.takes_lock) {
        kw_txn_phase_advance(txn, KW_PHASE_ACQUIRING);
        return;
    }
    kw_slot_set_add(&txn->attempt.locked, kw_slot_of_key(entry.data, entry.len));
    kw_txn_phase_advance(txn, KW_PHASE_HOPPING);
}

static void start_next_hop(struct kw_txn *txn) {
    txn->summary.distributed = true;
    txn->wait.blocked_us = txn->time.now_us;
    if (!holds_entry_key(txn)) {
        lock_entry_key(txn);
        return;
    }
    txn->hops.takes_lock = false;
    kw_txn_phase_advance(txn, KW_PHASE_HOPPING);
}

static void finish_program(struct kw_txn *txn) {
    kw_txn_reply_results(txn);
    if (txn->hops.locked_on_demand) {
        kw_txn_phase_release_home_first(txn);
    } else {
        kw_txn_phase_release(txn);
    }
}

void kw_txn_hops_continue(struct kw_txn *txn) {
    KW_ASSERT(txn->program.needs_hops);
    txn->progress_us = txn->time.now_us;
    if (txn->hops.cursor == txn->program.command_count) {
        finish_program(txn);
    } else if (kw_txn_hops_try_stop(txn)) {
        kw_txn_phase_release_home_first(txn);
    } else if (txn->hops.copy) {
        if (txn->phase != KW_PHASE_COPYING) kw_txn_drafting_offer(txn, txn->hops.copy);
        kw_txn_phase_advance(txn, KW_PHASE_COPYING);
    } else {
        start_next_hop(txn);
    }
}

/*
 * A hop that does not find its lock replies GONE, as if the transaction had finished. But a lock on an undeclared key
 * is not replicated before its hop, so a failover can lose it. Releasing the other locks then would leave the script
 * half done. ACQUIRING and CONFIRMING tell the two cases apart.
 */
static bool may_have_lost_lock(const struct kw_txn *txn) {
    return txn->status == KW_STATUS_GONE && txn->hops.locked_on_demand && !txn->hops.at_home;
}

/* The last hop also replies GONE if it has run before. The client may then get that run's reply (verification.c). */
static bool needs_kept_reply(const struct kw_txn *txn) {
    return txn->status == KW_STATUS_GONE && kw_txn_kept_is_only_run(&txn->hops.kept) && !kw_txn_has_reply(txn);
}

void kw_txn_hops_end_hopping(struct kw_txn *txn) {
    bool may_arrive_late = txn->status == KW_STATUS_LOST && txn->hops.takes_lock; /* see may_lock_in_hop() */
    if (may_arrive_late) txn->hops.was_lost = true;
    if (may_arrive_late || may_have_lost_lock(txn)) {
        txn->hops.takes_lock = false;
        kw_txn_phase_advance(txn, KW_PHASE_ACQUIRING);
        return;
    }
    if (needs_kept_reply(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_VERIFYING);
        return;
    }
    if (!kw_txn_phase_ensure_success(txn)) return;
    if (txn->program.needs_hops) {
        kw_txn_hops_continue(txn);
    } else {
        kw_txn_phase_advance(txn,
                             KW_PHASE_APPLYING); /* it has fetched the lost result of a BEGIN that finished on copies */
    }
}

static void swap(struct kw_str *a, struct kw_str *b) {
    struct kw_str first = *a;
    *a = *b;
    *b = first;
}

/* After a failover, or next to another coordinator, the copy can be at another cursor. Reading continues there. */
void kw_txn_hops_end_copying(struct kw_txn *txn) {
    struct kw_txn_copy *copy = txn->hops.copy;
    if (!kw_txn_phase_ensure_success(txn)) return;
    const struct kw_arg stored = {copy->stored.data, copy->stored.len}, expected = {copy->to.data, copy->to.len};
    bool has_stored = copy->has_part || copy->is_local || copy->draft;
    bool has_next_part = !copy->is_local && !copy->draft;
    copy->draft = NULL;
    if (has_stored && kw_txn_cursor_has_ended(&copy->stored)) {
        kw_txn_state_drop_copy(txn);
    } else if (has_stored && (!has_next_part || !kw_arg_same(stored, expected))) {
        swap(&copy->to, &copy->stored);
        copy->has_part = false;
    } else {
        swap(&copy->from, &copy->to);
        swap(&copy->to, &copy->next_to);
        swap(&copy->part, &copy->next_part);
        copy->has_part = true;
    }
    kw_txn_hops_continue(txn);
}
