/*
 * Connects the planner's actions to the files that carry them out. send_commands() starts a step, and record_progress()
 * turns its result into the progress from which the planner chooses the next one.
 */
#include "base/random.h"
#include "base/safety_times.h"
#include "meta/migration/internal.h"

enum {
    RETRY_MS = 20,
    SETTLE_POLL_MS = 5,
    LOCKED_MS = 2, /* a transaction holds its locks for about this long */
};

/* ---- the result of a step */

/* Returns true if this leader has copied keys of the window in advance, and can still use those copies. */
static bool has_usable_copies(const struct kw_migration *mig) {
    if (mig->parts.slot < 0 || mig->parts.has_failed) return false;
    return kw_slot_set_has(&mig->op.window, (unsigned)mig->parts.slot);
}

static void record_begin(struct kw_migration *mig) {
    struct kw_migration_progress *progress = &mig->progress;
    kw_migration_plan_advance(progress, KW_MIGRATION_BEGIN);

    /* ACCEPT repairs an interrupted batch, which then needs only FORGET and UNLOCK. */
    if (mig->has_failed_batch) progress->batch = KW_BATCH_SENT;

    if (has_usable_copies(mig)) {
        progress->copy = KW_COPY_RUNNING;
        progress->has_small_copies = true; /* until the source reports that it has none */
    }
}

static void record_batch_step(struct kw_migration *mig, enum kw_migration_action action) {
    if (!mig->step_achieved) return;
    kw_migration_plan_advance(&mig->progress, action);
    if (action == KW_MIGRATION_ACCEPT) kw_node_command_deinit(&mig->repairs);

    /* No key is locked now, so this is the time to wait for a lagging replica of the target. */
    if (action == KW_MIGRATION_UNLOCK && mig->to.lagging_ms) mig->progress.unconfirmed = true;
}

/* Records the progress of a step whose commands all succeeded. Returns the pause after it, in milliseconds. */
static unsigned record_progress(struct kw_migration *mig) {
    struct kw_migration_progress *progress = &mig->progress;
    enum kw_migration_action action = mig->step.action;
    switch (mig->parts.is_active ? KW_MIGRATION_COPY : action) {
    case KW_MIGRATION_MEASURE:
        if (progress->ready) return 0;
        kw_migration_step_record_stall(mig, false, "the target primary does not report cluster_state:ok");
        return RETRY_MS;

    case KW_MIGRATION_STAGE:
        *progress = (struct kw_migration_progress){progress->quiet_ms, .staged = true, .copy = mig->parts.outcome};
        return 0;
    case KW_MIGRATION_COPY:
        kw_migration_plan_advance_copy(progress, action, mig->parts.outcome);
        return mig->stall.first_ms ? LOCKED_MS : 0;
    case KW_MIGRATION_UNSTAGE: progress->unstaged = true; return 0;
    case KW_MIGRATION_DISCARD:
        progress->discarding = true;
        progress->discarded = mig->step_achieved;
        return 0;

    case KW_MIGRATION_BEGIN: record_begin(mig); return 0;
    case KW_MIGRATION_MARK:
        if (!mig->step_achieved) {
            kw_migration_step_record_stall(mig, false, KW_MIGRATION_LOCKED_REASON);
            return LOCKED_MS;
        }
        kw_migration_plan_advance(progress, action);
        return 0;
    case KW_MIGRATION_ACCEPT:
    case KW_MIGRATION_LOCK:
    case KW_MIGRATION_INSTALL:
    case KW_MIGRATION_SEND:
    case KW_MIGRATION_FORGET:
    case KW_MIGRATION_UNLOCK:
    case KW_MIGRATION_CONFIRM: record_batch_step(mig, action); return 0;

    case KW_MIGRATION_TAKE: progress->claimed = true; return 0;
    case KW_MIGRATION_NOTIFY: progress->notified = true; return 0;
    case KW_MIGRATION_SETTLE:
        progress->settled = mig->step_achieved;
        if (progress->settled) return 0;
        kw_migration_step_record_stall(mig, false, "the nodes do not agree on the new owner of some slots");
        return SETTLE_POLL_MS;

    default: return 0; /* the reply handler of CLEAR records its own progress */
    }
}

/*
 * A late command fails when the node's stall ends. If the node stalls periodically, an attempt that follows after a
 * fixed time could meet the next stall every time. Once the deadline cannot grow, the pause therefore has jitter.
 */
static unsigned retry_jitter_ms(const struct kw_migration *mig) {
    if (mig->expire_ms < KW_MIGRATION_EXPIRE_MAX_MS) return 0;
    return (unsigned)(kw_random_u64() % mig->expire_ms);
}

static void on_step_end(struct kw_migration *mig) {
    if (mig->step_ok) {
        unsigned pause_ms = record_progress(mig);
        kw_migration_finish_step(mig, pause_ms);
        return;
    }

    /* A node's error has already been recorded, and is the more specific reason. */
    const char *reason = mig->step_halted ? KW_MIGRATION_QUORUM_REASON : "a primary did not respond as expected";
    if (!mig->step_rejected) kw_migration_step_record_stall(mig, false, reason);
    kw_migration_reset_progress(mig);
    mig->progress.quiet_ms += retry_jitter_ms(mig);
    kw_migration_finish_step(mig, RETRY_MS);
}

/* ---- the start of a step */

/* Returns true if the step concerns large keys that are copied in parts. Renamed batches of small keys come first. */
static bool moves_large_keys(const struct kw_migration *mig) {
    enum kw_migration_action action = mig->step.action;
    if (mig->progress.has_small_copies) return false;
    if (mig->progress.copy == KW_COPY_NONE) return false;
    return action == KW_MIGRATION_COPY || action == KW_MIGRATION_LOCK || action == KW_MIGRATION_SEND;
}

static void lock_batch(struct kw_migration *mig) {
    if (mig->parts.is_active) {
        kw_migration_parts_send(mig);
    } else if (mig->progress.has_small_copies) {
        kw_migration_rename_batch_lock(mig);
    } else {
        kw_migration_batch_lock(mig);
    }
}

static void send_batch(struct kw_migration *mig) {
    if (mig->parts.is_active) {
        kw_migration_parts_send(mig);
    } else if (mig->progress.has_small_copies) {
        kw_migration_rename_batch_commit(mig);
    } else {
        kw_migration_batch_send(mig);
    }
}

static void send_commands(struct kw_migration *mig) {
    switch (mig->step.action) {
    case KW_MIGRATION_MEASURE: kw_migration_window_measure(mig); break;

    case KW_MIGRATION_STAGE: kw_migration_parts_stage(mig); break;
    case KW_MIGRATION_COPY: kw_migration_parts_send(mig); break;
    case KW_MIGRATION_UNSTAGE: kw_migration_parts_unstage(mig); break;
    case KW_MIGRATION_DISCARD: kw_migration_parts_discard(mig); break;

    case KW_MIGRATION_BEGIN: kw_migration_repair_begin_window(mig); break;
    case KW_MIGRATION_MARK: kw_migration_mark_window(mig); break;
    case KW_MIGRATION_ACCEPT: kw_migration_repair_accept_window(mig); break;

    case KW_MIGRATION_LOCK: lock_batch(mig); break;
    case KW_MIGRATION_INSTALL: kw_migration_rename_batch_install(mig); break;
    case KW_MIGRATION_SEND: send_batch(mig); break;
    case KW_MIGRATION_FORGET: kw_migration_batch_forget(mig); break;
    case KW_MIGRATION_UNLOCK: kw_migration_batch_unlock(mig); break;
    case KW_MIGRATION_CONFIRM: kw_migration_replicas_confirm(mig); break;
    case KW_MIGRATION_CLEAR: kw_migration_batch_clear(mig); break;

    case KW_MIGRATION_TAKE: kw_migration_claim_take(mig); break;
    case KW_MIGRATION_NOTIFY: kw_migration_claim_notify(mig); break;
    case KW_MIGRATION_SETTLE: kw_migration_claim_settle(mig); break;
    default: break;
    }
}

void kw_migration_dispatch_step(struct kw_migration *mig) {
    /* A repeated CONFIRM keeps the offsets of its first attempt. Any other step may write, and so needs new ones. */
    if (mig->step.action != KW_MIGRATION_CONFIRM) mig->from.offset = mig->to.offset = 0;

    mig->parts.is_active = moves_large_keys(mig);
    kw_migration_step_run(mig, send_commands, on_step_end);
}
