/*
 * What the family mover does when something fails. A revocable change backs off if the failure may pass, and is
 * abandoned otherwise. An irrevocable one repeats its stage until it succeeds, and raises an alarm in the meantime.
 */
#include <stdio.h>

#include "base/clock.h"
#include "cluster/restore.h"
#include "meta/families/mover_internal.h"
#include "meta/state/operations.h"

enum { PAUSES_MAX = 3 };

enum reaction {
    PROCEED,
    WAIT,     /* until the state's deadline */
    BACK_OFF, /* end any pause, and try again */
    ABANDON,
};

const struct kw_family_outcome kw_family_mover_failure_canceled = {KW_FAMILY_FAILED,
                                                                   .error = "the change was canceled"};

/* Waiting for a slot migration is futile: it takes long, and itself waits for a change that has begun. */
uint64_t kw_family_mover_failure_patience_ms(const struct kw_family_mover *mover) {
    bool is_futile = kw_operations_is_migrating(kw_family_mover_metadata(mover));
    return is_futile ? KW_MOVER_BRIEF_WAIT_MS : KW_MOVER_PATIENCE_MS;
}

/* Forgets the last round. Reconnecting drops its outstanding replies. */
static void drop_round(struct kw_family_round *round) {
    if (round->waiting) {
        bool was_connected = kw_family_round_connect(round, false);
        if (was_connected) kw_family_round_connect(round, true);
    }
    kw_family_round_forget_failure(round);
}

/* The stage is already recorded, so the next step sends its first commands again. */
static void restart_stage(struct kw_family_mover *mover) {
    enum kw_mover_stage stage = kw_family_mover_state_stage(mover->state);
    kw_family_mover_state_enter(mover, kw_family_mover_state_first_of(stage));
}

/* ---- a revocable change */

/* Ends the change with the current outcome. */
static void abandon(struct kw_family_mover *mover) {
    KW_ASSERT(mover->outcome.error);
    KW_ASSERT(kw_family_mover_state_is_revocable(mover->state));
    drop_round(&mover->round);

    if (mover->state == KW_MOVER_CONNECTING)
        kw_family_mover_end_change(mover); /* nothing is recorded yet */
    else
        kw_family_mover_record_failure(mover);
}

/* Repeats the round that has failed. From a pause, it returns to the state before it. */
static void retry(struct kw_family_mover *mover) {
    switch (mover->state) {
    case KW_MOVER_SCANNING:
        if (mover->round.command == KW_ROUND_SET)
            restart_stage(mover);
        else
            kw_family_mover_nodes_next(mover, 0); /* sending the phase again would restart the scan */
        break;
    case KW_MOVER_HIDING:
    case KW_MOVER_FORCED_DRAINING:
    case KW_MOVER_FORCED_FROZEN: kw_family_mover_nodes_enter(mover, KW_MOVER_HIDING); break;
    case KW_MOVER_COPYING:
    case KW_MOVER_DRAINING:
    case KW_MOVER_FROZEN:
        if (mover->round.command == KW_ROUND_START)
            restart_stage(mover);
        else
            kw_family_mover_nodes_enter(mover, KW_MOVER_COPYING); /* the copy continues where it was */
        break;
    default: break; /* the other revocable states send nothing */
    }
}

static bool has_tried_enough(const struct kw_family_mover *mover, uint64_t now_ms) {
    if (mover->paused_ms) return mover->pauses == PAUSES_MAX;
    return now_ms - mover->failing_ms > kw_family_mover_failure_patience_ms(mover);
}

/* Handles a failure that may pass, such as an expired lease. */
static void back_off(struct kw_family_mover *mover) {
    uint64_t now_ms = kw_clock_ms();
    if (!mover->failing_ms) mover->failing_ms = now_ms;
    if (has_tried_enough(mover, now_ms)) {
        abandon(mover);
        return;
    }

    /* A pause ends at once, because clients are waiting. Otherwise, only a round that has ended badly is repeated. */
    bool has_failed_round = mover->round.error[0] && !mover->round.waiting;
    if (!mover->paused_ms && !has_failed_round) return;

    if (mover->paused_ms) mover->resumed_ms = now_ms;
    mover->paused_ms = 0;
    mover->deadline_ms = 0;
    kw_family_round_forget_failure(&mover->round);
    retry(mover);
    mover->round.gap_ms = KW_MOVER_RETRY_MS;
}

static bool is_worth_another_pause(const struct kw_family_mover *mover, const struct kw_family_progress *found) {
    enum { COPY_TO_PAUSE = 10 };
    if (!found->is_busy) return true;

    uint64_t now_ms = kw_clock_ms();
    uint64_t pause_ms = now_ms - mover->paused_ms;
    bool has_slow_round = now_ms - mover->sent_ms > pause_ms / 2;
    if (has_slow_round) return true;

    /* A transaction has used up this pause, and may use up the next. Only a long copy is worth that risk. */
    return now_ms - mover->recorded_ms >= COPY_TO_PAUSE * pause_ms;
}

/* Call it after kw_family_mover_check_cluster() has failed. */
static enum reaction react_to_cluster(const struct kw_family_mover *mover) {
    if (mover->outcome.status != KW_FAMILY_BUSY) return ABANDON;

    /* A restore replaces the families that this change has edited. */
    if (kw_family_mover_record_version(mover, KW_RESTORE_KEY)) return ABANDON;

    /* The problem may pass. For example, a replica may be joining. */
    return mover->state == KW_MOVER_CONNECTING ? WAIT : BACK_OFF;
}

/* Sets the outcome to the first failure that it finds, or clears it. */
static enum reaction diagnose(struct kw_family_mover *mover, bool has_new_shards) {
    const struct kw_family_round *round = &mover->round;
    mover->outcome = (struct kw_family_outcome){0};

    if (mover->cancels) {
        mover->outcome = kw_family_mover_failure_canceled;
        return ABANDON;
    }

    /* A primary tracks the changed keys in memory, so its successor cannot tell which copies are outdated. */
    if (has_new_shards) {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the primaries have changed");
        mover->restarts = true;
        return ABANDON;
    }

    if (round->error[0]) {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "%s", round->error);
        mover->restarts = round->is_lost && kw_family_mover_state_stage(mover->state) == KW_STAGE_COPY;
        return round->is_lost ? ABANDON : BACK_OFF;
    }

    struct kw_family_progress found = kw_family_round_progress(round);
    bool is_late = mover->deadline_ms && kw_clock_ms() >= mover->deadline_ms;
    if (is_late) {
        kw_family_mover_check_fail_late(mover);
        if (!mover->paused_ms) return ABANDON;
        return is_worth_another_pause(mover, &found) ? BACK_OFF : ABANDON;
    }

    if (!kw_family_mover_check_cluster(mover)) return react_to_cluster(mover);
    if (!kw_family_mover_check_keys(mover, &found)) return ABANDON;
    return PROCEED;
}

static bool handle_revocable(struct kw_family_mover *mover, bool has_new_shards) {
    enum reaction reaction = diagnose(mover, has_new_shards);
    if (reaction == BACK_OFF) back_off(mover);
    if (reaction == ABANDON) abandon(mover);
    return reaction != PROCEED;
}

/* ---- an irrevocable change */

/* Returns true if the shards that work can keep deleting keys, while the one that has failed gets its phase again. */
static bool can_keep_deleting(const struct kw_family_mover *mover, bool has_new_shards) {
    if (has_new_shards || mover->round.waiting) return false;
    return mover->state == KW_MOVER_CLEANING || mover->state == KW_MOVER_DISCARDING;
}

static bool handle_irrevocable(struct kw_family_mover *mover, bool has_new_shards) {
    struct kw_family_round *round = &mover->round;
    bool is_unresponsive = kw_family_mover_is_waiting(mover);

    /* The outcome is decided, so the request need not wait for a shard that cannot delete its keys. */
    bool is_stalled = is_unresponsive || kw_family_mover_alarm(mover);
    if (is_stalled && kw_family_mover_state_is_deleting(mover->state)) kw_family_mover_complete_request(mover);

    bool has_failed = has_new_shards || round->error[0] || round->count == 0;
    if (!has_failed) return false;
    if (round->waiting && !is_unresponsive) return true; /* the other replies may still arrive */

    snprintf(mover->alarm, sizeof(mover->alarm), "%s", round->count ? round->error : "no cluster is attached");
    if (!mover->failing_ms) mover->failing_ms = kw_clock_ms();

    bool keeps_deleting = can_keep_deleting(mover, has_new_shards);
    drop_round(round);
    if (keeps_deleting)
        kw_family_mover_nodes_next(mover, KW_MOVER_RETRY_MS);
    else
        restart_stage(mover);
    return true;
}

bool kw_family_mover_failure_handle(struct kw_family_mover *mover, bool has_new_shards) {
    KW_ASSERT(kw_family_mover_state_is_changing(mover->state));
    if (kw_family_mover_state_is_revocable(mover->state)) return handle_revocable(mover, has_new_shards);
    return handle_irrevocable(mover, has_new_shards);
}
