/*
 * The family mover's next step while nothing fails. When these functions run, every primary has replied to the last
 * round, the in-sync replicas have confirmed it if they must, and mover_failure.c has found no problem.
 */
#include "base/clock.h"
#include "base/sm.h"
#include "cluster/migration/op.h"
#include "meta/families/mover_internal.h"
#include "meta/proxies/registry.h"

enum {
    GAP_MS = 8,            /* between two rounds, each of which takes a node a few milliseconds */
    FORCED_STEP_MS = 5000, /* for draining, and then for each round */
    PROXIES_MS = 1000,     /* for them to move their subscriptions; this pause is better than lost notifications */
    BETWEEN_PAUSES_MS = 3000,
};

/* ---- the pause */

static bool may_pause(const struct kw_family_mover *mover) {
    return mover->pauses == 0 || kw_clock_ms() >= mover->resumed_ms + BETWEEN_PAUSES_MS;
}

/* The nodes get three quarters of the pause limit. The rest is for recording the result. */
static void start_pause(struct kw_family_mover *mover, enum kw_mover_state draining) {
    uint64_t limit_ms = kw_family_mover_check_pause_limit_ms(mover);
    uint64_t allowed_ms = limit_ms ? limit_ms - limit_ms / 4 : FORCED_STEP_MS;

    mover->pauses++;
    mover->paused_ms = kw_clock_ms();
    mover->deadline_ms = mover->paused_ms + allowed_ms;
    kw_family_mover_nodes_enter(mover, draining);
}

/* ---- the states in which the nodes work */

/* Returns true if the last round had the last changes of every node, and all of it has been applied. */
static bool is_all_sent(const struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (mover->round.command != KW_ROUND_APPLY) return false;
    return found->is_done && kw_family_round_is_applied(&mover->round);
}

/* Runs another round. The change fails if the nodes stay busy with clients' commands for `max_busy_ms`. */
static void continue_unpaused(struct kw_family_mover *mover, const struct kw_family_progress *found,
                              uint64_t max_busy_ms) {
    if (!found->is_busy)
        mover->deadline_ms = 0;
    else if (!mover->deadline_ms)
        mover->deadline_ms = kw_clock_ms() + max_busy_ms;
    kw_family_mover_nodes_next(mover, 1);
}

static void continue_scanning(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->is_done)
        kw_family_mover_nodes_enter(mover, KW_MOVER_HIDING);
    else
        kw_family_mover_nodes_next(mover, GAP_MS);
}

/*
 * Nothing has been copied yet, so any key under a new name belongs to a client. Suppose that the copy started anyway,
 * and then failed. The nodes cannot tell that key from a copy, and would discard it. Such a change therefore freezes
 * first, and is never abandoned once it copies. Unless it is forced, kw_family_mover_check_keys() has rejected it.
 */
static void continue_hiding(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    /* A node that has restarted since the scan is not done, because it must find its keys again. */
    bool is_prepared = found->is_done && !found->is_busy;

    if (is_prepared && found->copies == 0)
        kw_family_mover_record_change(mover, KW_MOVER_RECORDING_COPY);
    else if (is_prepared && may_pause(mover))
        start_pause(mover, KW_MOVER_FORCED_DRAINING);
    else
        continue_unpaused(mover, found, KW_MOVER_BRIEF_WAIT_MS);
}

/* A forced change that cannot catch up with the writes sends the rest during the pause. */
static void continue_copying(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    bool needs_pause = is_all_sent(mover, found) || kw_family_mover_check_overdue(mover, found);

    if (needs_pause && may_pause(mover))
        start_pause(mover, KW_MOVER_DRAINING);
    else
        continue_unpaused(mover, found, KW_MOVER_PATIENCE_MS);
}

static void continue_draining(struct kw_family_mover *mover, const struct kw_family_progress *found,
                              enum kw_mover_state frozen) {
    if (found->is_busy)
        kw_family_mover_nodes_next(mover, 1);
    else
        kw_family_mover_nodes_enter(mover, frozen);
}

/* Passes the point after which the change cannot be abandoned. */
static void commit(struct kw_family_mover *mover, const struct kw_family_progress *found,
                   enum kw_mover_state recording) {
    mover->outcome = (struct kw_family_outcome){.keys = found->keys};
    kw_family_mover_record_change(mover, recording);
}

/*
 * The new families are recorded only when the in-sync replicas have every copy. Otherwise, a target could fail over to
 * a replica that lacks one, while the source deletes the original.
 */
static void send_frozen_keys(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (is_all_sent(mover, found)) {
        commit(mover, found, KW_MOVER_RECORDING_CLEAN);
        return;
    }

    bool is_forced = kw_family_mover_check_pause_limit_ms(mover) == 0;
    if (is_forced) mover->deadline_ms = kw_clock_ms() + FORCED_STEP_MS + kw_migration_block_ms(mover->largest);
    kw_family_mover_nodes_next(mover, 0);
}

/*
 * A node can be busy again after it has drained: a running transaction has reached it from another shard, between its
 * reply and the freeze. That transaction cannot finish while its keys are frozen, so the nodes drain again.
 */
static void continue_frozen(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->is_busy)
        kw_family_mover_nodes_enter(mover, KW_MOVER_DRAINING);
    else
        send_frozen_keys(mover, found);
}

static void continue_forced_frozen(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->is_busy)
        kw_family_mover_nodes_enter(mover, KW_MOVER_FORCED_DRAINING);
    else
        commit(mover, found, KW_MOVER_RECORDING_MOVE);
}

static void continue_deleting(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->is_done)
        kw_family_mover_record_result(mover);
    else
        kw_family_mover_nodes_next(mover, GAP_MS);
}

/* Leaves no gap for the clients while they wait for the pause, or while their writes are all that is left to send. */
static void apply_round(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    bool is_catching_up = found->is_copied && !found->is_done;
    bool is_urgent = mover->paused_ms || is_catching_up;
    kw_family_mover_nodes_apply(mover, is_urgent ? 0 : GAP_MS);
}

/* ---- the states in which the mover waits for a record */

/* Returns true if a proxy has yet to load the recorded families. Safety does not depend on it, so the wait is short. */
static bool awaits_proxies(const struct kw_family_mover *mover) {
    const uint32_t waiting_states = KW_SM_BIT(KW_MOVER_RECORDING_COPY) | KW_SM_BIT(KW_MOVER_RECORDING_CLEAN) |
                                    KW_SM_BIT(KW_MOVER_SETTLING) | KW_SM_BIT(KW_MOVER_ADOPTING);
    if (!(waiting_states & KW_SM_BIT(mover->state))) return false;
    if (kw_clock_ms() >= mover->recorded_ms + PROXIES_MS) return false;

    uint64_t version = kw_family_mover_record_version(mover, KW_FAMILIES_ROW);
    return !kw_proxy_registry_all_acknowledged(mover->api, KW_PROXY_LOADED, version);
}

static void start_copy(struct kw_family_mover *mover, enum kw_mover_state copying) {
    kw_family_mover_nodes_enter(mover, copying);
    kw_family_mover_nodes_start(mover);
}

/* A node that misses this gets the families from kw_family_mover_reconcile(). */
static void settle(struct kw_family_mover *mover) {
    const struct kw_families *result = mover->outcome.error ? mover->from : mover->to;
    mover->deadline_ms = kw_clock_ms() + KW_MOVER_BRIEF_WAIT_MS;
    kw_family_mover_state_enter(mover, KW_MOVER_SETTLING);

    for (unsigned i = 0; i < mover->round.count; i++) kw_family_mover_nodes_set(mover, &mover->round.shards[i], result);
    kw_task_schedule(&mover->task, 1);
}

/* ---- all states */

static void continue_connecting(struct kw_family_mover *mover) {
    if (kw_family_round_is_connected(&mover->round)) kw_family_mover_record_change(mover, KW_MOVER_RECORDING_PREPARE);
}

static void continue_state(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    switch (mover->state) {
    case KW_MOVER_CONNECTING: continue_connecting(mover); break;
    case KW_MOVER_RECORDING_PREPARE: kw_family_mover_nodes_enter(mover, KW_MOVER_SCANNING); break;
    case KW_MOVER_SCANNING: continue_scanning(mover, found); break;
    case KW_MOVER_HIDING: continue_hiding(mover, found); break;

    case KW_MOVER_RECORDING_COPY: start_copy(mover, KW_MOVER_COPYING); break;
    case KW_MOVER_COPYING: continue_copying(mover, found); break;
    case KW_MOVER_DRAINING: continue_draining(mover, found, KW_MOVER_FROZEN); break;
    case KW_MOVER_FROZEN: continue_frozen(mover, found); break;

    case KW_MOVER_FORCED_DRAINING: continue_draining(mover, found, KW_MOVER_FORCED_FROZEN); break;
    case KW_MOVER_FORCED_FROZEN: continue_forced_frozen(mover, found); break;
    case KW_MOVER_RECORDING_MOVE: start_copy(mover, KW_MOVER_FORCED_COPYING); break;
    case KW_MOVER_FORCED_COPYING: send_frozen_keys(mover, found); break;

    case KW_MOVER_RECORDING_CLEAN: kw_family_mover_nodes_enter(mover, KW_MOVER_CLEANING); break;
    case KW_MOVER_RECORDING_DISCARD: kw_family_mover_nodes_enter(mover, KW_MOVER_DISCARDING); break;
    case KW_MOVER_CLEANING:
    case KW_MOVER_DISCARDING: continue_deleting(mover, found); break;

    case KW_MOVER_RECORDING_MOVED:
    case KW_MOVER_RECORDING_UNMOVED: settle(mover); break;
    case KW_MOVER_SETTLING:
    case KW_MOVER_ADOPTING: kw_family_mover_end_change(mover); break;

    case KW_MOVER_IDLE:
    case KW_MOVER_STATE_COUNT: break;
    }
}

/* Returns true if the nodes have just done some of their work. Accepting a phase does not show that they can. */
static bool has_made_progress(const struct kw_family_mover *mover) {
    if (kw_family_mover_state_sends_keys(mover->state)) return mover->round.command == KW_ROUND_APPLY;
    return kw_family_mover_state_runs_rounds(mover->state) && mover->round.command == KW_ROUND_NEXT;
}

void kw_family_mover_advance(struct kw_family_mover *mover) {
    KW_ASSERT(mover->state != KW_MOVER_IDLE);
    KW_ASSERT(mover->round.waiting == 0);
    if (has_made_progress(mover)) mover->failing_ms = 0;

    struct kw_family_progress found = kw_family_round_progress(&mover->round);
    bool has_keys_in_flight = kw_family_mover_state_sends_keys(mover->state) && mover->round.command == KW_ROUND_NEXT;
    if (has_keys_in_flight)
        apply_round(mover, &found);
    else if (awaits_proxies(mover))
        kw_task_schedule(&mover->task, 1);
    else
        continue_state(mover, &found);
}
