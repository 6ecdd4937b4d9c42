/* Each phase sends one kind of step to all parts, and repeats it for a part until that has a result. */
#include "cluster/batch/coordinator.h"

#include <sys/param.h>

enum { RETRY_US = 5 * 1000 };

static bool is_read_only(const struct kw_batch_coordinator *coordinator) {
    return coordinator->flags & KW_BATCH_READ_ONLY;
}

static void want(struct kw_batch_participant *part, enum kw_batch_verb verb, uint64_t due_us) {
    part->verb = (uint8_t)verb;
    part->is_wanted = true;
    part->due_us = due_us;
}

static void enter(struct kw_batch_coordinator *coordinator, enum kw_batch_phase phase, enum kw_batch_verb verb) {
    KW_ASSERT(phase >= coordinator->phase);
    coordinator->phase = phase;
    coordinator->unsettled = coordinator->part_count;
    for (uint32_t i = 0; i < coordinator->part_count; i++) {
        coordinator->parts[i].is_settled = false;
        want(&coordinator->parts[i], verb, 0);
    }
}

/* Returns true if that was the last part. */
static bool settle(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *part) {
    KW_ASSERT(!part->is_settled && coordinator->unsettled > 0);
    part->is_settled = true;
    return --coordinator->unsettled == 0;
}

void kw_batch_coordinator_init(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *parts,
                               uint32_t part_count, unsigned flags, uint64_t patience_us, uint64_t now_us) {
    KW_ASSERT(part_count == 1 || (part_count > 1 && !(flags & KW_BATCH_AT_ONCE)));
    *coordinator = (struct kw_batch_coordinator){
        .parts = parts, .part_count = part_count, .flags = flags, .start_us = now_us, .patience_us = patience_us};
    enter(coordinator, KW_PHASE_PREPARING, KW_BATCH_PREPARE);
}

void kw_batch_coordinator_init_recovery(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *parts,
                                        uint32_t part_count, uint64_t now_us) {
    KW_ASSERT(part_count > 0);
    *coordinator = (struct kw_batch_coordinator){
        .parts = parts, .part_count = part_count, .is_recovery = true, .start_us = now_us};
    for (uint32_t i = 0; i < part_count; i++) parts[i].may_exist = true;
    enter(coordinator, KW_PHASE_RESOLVING, KW_BATCH_RESOLVE);
}

/* ---- Decisions */

static void commit(struct kw_batch_coordinator *coordinator) {
    if (!is_read_only(coordinator)) coordinator->decision = KW_DECISION_COMMITTED;
    enter(coordinator, KW_PHASE_APPLYING, KW_BATCH_APPLY);
}

static void decide_abort(struct kw_batch_coordinator *coordinator) {
    KW_ASSERT(coordinator->decision == KW_DECISION_NONE);
    coordinator->decision = KW_DECISION_ABORTED;
    enter(coordinator, KW_PHASE_CLEANING, KW_BATCH_PURGE);
    for (uint32_t i = 0; i < coordinator->part_count; i++)
        coordinator->parts[i].is_wanted = coordinator->parts[i].may_exist;
}

/*
 * A part that seems to have failed may be stored after all, and get its turn. A recovery would then apply the batch,
 * although its commands have been sent again under a new ID. Only the confirmed deletion of a part rules that out.
 */
static void give_up(struct kw_batch_coordinator *coordinator) {
    if (is_read_only(coordinator))
        decide_abort(coordinator);
    else
        enter(coordinator, KW_PHASE_ABORTING, KW_BATCH_ABORT);
}

/*
 * A marker may go only when every part is applied, because a recovery takes a missing one for an abort. A recovery lets
 * it expire instead: the coordinator may still be aborting, and would send the commands again.
 */
static void finish(struct kw_batch_coordinator *coordinator) {
    coordinator->decision = KW_DECISION_COMMITTED;
    enter(coordinator, KW_PHASE_CLEANING, coordinator->is_recovery ? KW_BATCH_EXPIRE : KW_BATCH_FORGET);
    for (uint32_t i = 0; i < coordinator->part_count; i++) coordinator->parts[i].is_wanted = !is_read_only(coordinator);
}

void kw_batch_coordinator_abandon(struct kw_batch_coordinator *coordinator) {
    if (kw_batch_coordinator_has_ended(coordinator)) return;
    if (is_read_only(coordinator)) {
        decide_abort(coordinator);
        return;
    }
    if (coordinator->decision == KW_DECISION_NONE) coordinator->decision = KW_DECISION_UNKNOWN;
    coordinator->phase = KW_PHASE_CLEANING;
    for (uint32_t i = 0; i < coordinator->part_count; i++) coordinator->parts[i].is_wanted = false;
}

/* ---- Time */

/* Returns when the current phase ends by itself. */
static uint64_t deadline_us(const struct kw_batch_coordinator *coordinator) {
    if (coordinator->phase == KW_PHASE_ABORTING) return coordinator->start_us + KW_BATCH_DECISION_MS * 1000ULL;
    bool is_undecided = coordinator->decision == KW_DECISION_NONE && !coordinator->is_recovery;
    /* Such a prepare holds no lock on another shard, so it may take as long as a plain command. */
    bool is_one_step = coordinator->flags & KW_BATCH_AT_ONCE && coordinator->parts[0].verb == KW_BATCH_PREPARE;
    return is_undecided && !is_one_step ? coordinator->start_us + coordinator->patience_us : UINT64_MAX;
}

/* After KW_BATCH_DECISION_MS, a missing part could be one whose marker has expired. */
static void check_deadline(struct kw_batch_coordinator *coordinator, uint64_t now_us) {
    while (now_us >= deadline_us(coordinator)) {
        if (coordinator->phase == KW_PHASE_ABORTING) {
            kw_batch_coordinator_abandon(coordinator);
            return;
        }
        for (uint32_t i = 0; i < coordinator->part_count; i++)
            coordinator->parts[i].is_at_fault = !coordinator->parts[i].is_settled;
        give_up(coordinator);
    }
}

uint64_t kw_batch_coordinator_wake_us(const struct kw_batch_coordinator *coordinator) {
    uint64_t wake_us = deadline_us(coordinator);
    for (uint32_t i = 0; i < coordinator->part_count; i++) {
        if (coordinator->parts[i].is_wanted) wake_us = MIN(wake_us, coordinator->parts[i].due_us);
    }
    return wake_us;
}

bool kw_batch_coordinator_next(struct kw_batch_coordinator *coordinator, uint64_t now_us, struct kw_batch_call *call) {
    check_deadline(coordinator, now_us);
    for (uint32_t i = 0; i < coordinator->part_count; i++) {
        struct kw_batch_participant *part = &coordinator->parts[i];
        if (!part->is_wanted || part->due_us > now_us) continue;
        part->is_wanted = false;
        if (part->verb == KW_BATCH_PREPARE) part->may_exist = true;
        bool may_apply = part->verb == KW_BATCH_APPLY || part->verb == KW_BATCH_PREPARE;
        if (may_apply && !coordinator->is_recovery) part->attempts++;
        *call = (struct kw_batch_call){i, part->verb, coordinator->phase, part->attempts};
        return true;
    }
    return false;
}

/* ---- Replies */

bool kw_batch_coordinator_needs_replicas(const struct kw_batch_coordinator *coordinator, enum kw_batch_status status) {
    if (is_read_only(coordinator)) return false;
    return status == KW_BATCH_TURN || status == KW_BATCH_APPLIED || status == KW_BATCH_ABORTED ||
           status == KW_BATCH_TAKEN || status == KW_BATCH_AGAIN;
}

/* A prepare is never sent again, so a node that has refused it will never have the part. */
static bool is_refusal(const struct kw_batch_call *call, enum kw_batch_delivery delivery, enum kw_batch_status status) {
    if (call->verb != KW_BATCH_PREPARE || delivery == KW_DELIVERY_LOST) return false;
    return status == KW_BATCH_UNAVAILABLE || status == KW_BATCH_REFUSED || status == KW_BATCH_OVERTAKEN;
}

static bool has_time_to_await(const struct kw_batch_coordinator *coordinator, uint64_t now_us) {
    return now_us + KW_BATCH_AWAIT_MS * 1000ULL < deadline_us(coordinator);
}

static bool on_prepare(struct kw_batch_coordinator *coordinator, const struct kw_batch_call *call,
                       enum kw_batch_status status, uint64_t now_us) {
    struct kw_batch_participant *part = &coordinator->parts[call->part];
    if (status == KW_BATCH_TURN) {
        if (settle(coordinator, part)) commit(coordinator);
    } else if (status == KW_BATCH_APPLIED && call->verb == KW_BATCH_PREPARE && coordinator->flags & KW_BATCH_AT_ONCE) {
        finish(coordinator);
        return true;
    } else if (status == KW_BATCH_APPLIED) {
        commit(coordinator); /* a recovery has been faster */
    } else if (status == KW_BATCH_QUEUED || (status == KW_BATCH_REFUSED && has_time_to_await(coordinator, now_us))) {
        want(part, KW_BATCH_AWAIT, 0);
    } else {
        part->is_at_fault = true;
        give_up(coordinator);
    }
    return false;
}

/* The replies to ABORT and RESOLVE. A part that is taken over keeps its turn, so the batch commits if all are. */
static void on_vote(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *part,
                    enum kw_batch_status status, uint64_t now_us) {
    if (status == KW_BATCH_ABORTED) {
        part->may_exist = false;
        decide_abort(coordinator);
    } else if (status != KW_BATCH_APPLIED && status != KW_BATCH_TAKEN) {
        want(part, part->verb, now_us + RETRY_US);
    } else if (status == KW_BATCH_APPLIED || settle(coordinator, part)) {
        commit(coordinator);
    }
}

static bool on_apply(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *part,
                     enum kw_batch_status status, uint64_t now_us) {
    /* If a node has forgotten its part, the others may have been read after a write that this one has missed. */
    if (is_read_only(coordinator) && status != KW_BATCH_APPLIED) {
        part->is_at_fault = true;
        decide_abort(coordinator);
        return false;
    }
    if (status != KW_BATCH_APPLIED && status != KW_BATCH_ABORTED) {
        want(part, KW_BATCH_APPLY, status == KW_BATCH_AGAIN ? 0 : now_us + RETRY_US);
        return false;
    }
    part->may_exist = false;
    if (settle(coordinator, part)) finish(coordinator);
    return true;
}

bool kw_batch_coordinator_report(struct kw_batch_coordinator *coordinator, const struct kw_batch_call *call,
                                 enum kw_batch_delivery delivery, enum kw_batch_status status, uint64_t now_us) {
    KW_ASSERT(call->part < coordinator->part_count && call->phase <= coordinator->phase);
    struct kw_batch_participant *part = &coordinator->parts[call->part];
    if (delivery != KW_DELIVERY_REPLIED) status = KW_BATCH_UNAVAILABLE;
    if (coordinator->phase == KW_PHASE_ABORTING) check_deadline(coordinator, now_us);
    if (coordinator->decision == KW_DECISION_NONE && is_refusal(call, delivery, status)) {
        part->may_exist = false;
        part->is_at_fault = true;
        decide_abort(coordinator);
    }
    if (call->phase != coordinator->phase) return false;
    switch (coordinator->phase) {
    case KW_PHASE_PREPARING: return on_prepare(coordinator, call, status, now_us);
    case KW_PHASE_ABORTING:
    case KW_PHASE_RESOLVING: on_vote(coordinator, part, status, now_us); break;
    case KW_PHASE_APPLYING: return on_apply(coordinator, part, status, now_us);
    case KW_PHASE_CLEANING: break;
    }
    return false;
}
