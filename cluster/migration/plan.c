/*
 * Plans slot migrations. Each window goes through these actions:
 *
 *   MEASURE - RECORD open - BEGIN - MARK* - ACCEPT* - batches - CLEAR - RECORD claim - TAKE - NOTIFY - SETTLE -
 *   RECORD ready
 *
 * A batch is LOCK* - SEND* - FORGET* - UNLOCK. CONFIRM follows each action with a star.
 *
 * A slot with large keys, or with many keys, has a window of its own, which starts with:
 *
 *   MEASURE - RECORD staging - STAGE - COPY, COPY ... - UNSTAGE - RECORD open
 *
 * A batch of small keys with such copies is LOCK* - INSTALL* - SEND* - FORGET* - UNLOCK. These batches come first.
 * A batch of large keys is COPY, COPY ... - LOCK - COPY ... COPY* - SEND* - FORGET* - UNLOCK.
 *
 * If the operator has requested atomic migration, and the nodes support it:
 *
 *   MEASURE - RECORD atomic - POLL, POLL ... - SETTLE - RECORD ready
 *
 * Failure handling:
 *   - A batch is interrupted. Its keys are locked on the source and its replicas, so no client has seen or changed a
 *     copy. ACCEPT deletes those of unsent keys and restores lost ones, and the batch continues with FORGET.
 *   - A transaction takes a lock while the window is being marked, or a promoted replica has an old one. ACCEPT has not
 *     run then, so the target has no keys, and the slots can be unmarked until the transaction ends.
 *   - A large key that cannot be divided blocks both nodes. Its size is recorded first, so that no leader mistakes
 *     that for a failure.
 *   - The source dies. Its successor is promoted and marked as migrating atomically (meta/failover/step.c).
 *   - The source dies after TAKE. An uninformed successor would reclaim the slots, and the target would drop their
 *     keys, so the failover waits until the successor has heard of TAKE. A forced one unassigns the slots instead.
 */
#include "cluster/migration/plan.h"

enum { RETRY_MS = 100 };

static void wait_for(struct kw_migration_next *next, uint64_t ms, const char *why) {
    *next = (struct kw_migration_next){.action = KW_MIGRATION_WAIT, .wait_ms = (unsigned)ms, .why = why};
}

static void finish(struct kw_migration_next *next, const char *why) {
    *next = (struct kw_migration_next){.action = KW_MIGRATION_FINISH, .why = why};
}

/* Plans the next window while no slot is open. */
static void plan_ready(struct kw_migration_next *next, const struct kw_migration_input *input) {
    if (input->op->transfer_count == 0) {
        finish(next, NULL);
    } else if (input->op->cancelled) {
        finish(next, "the migration was canceled");
    } else if (input->op->paused) {
        wait_for(next, RETRY_MS, NULL);
    } else if (!input->nodes_known) {
        finish(next, "the source or target shard has left the cluster");
    } else if (!input->source_up || !input->target_up) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else if (input->hold && input->op->reason != KW_MIGRATION_REQUESTED) {
        finish(next, "a shard is waiting for a replica or its former primary");
    } else if (input->hold) {
        wait_for(next, RETRY_MS, input->hold);
    } else if (input->target_lacks_module) {
        finish(next, "the target primary has not loaded the Keyway module (see docs/deploy/module.md)");
    } else if (input->families_pending) {
        wait_for(next, RETRY_MS, "the key families are being updated");
    } else if (input->formats_differ) {
        finish(next, "a target shard cannot read the DUMP format of its source shard. Upgrade the shards to the same "
                     "server version first");
    } else if (input->target_full) {
        finish(next, "the target primary has less than 10% of its maxmemory free");
    } else {
        next->action = input->progress.measured ? KW_MIGRATION_RECORD : KW_MIGRATION_MEASURE;
    }
}

/* Plans the copy of large keys before their slot opens. RECORD opens it only if the copies were not discarded. */
static void plan_staging(struct kw_migration_next *next, const struct kw_migration_input *input) {
    const struct kw_migration_progress *progress = &input->progress;
    bool must_stop =
        input->op->cancelled || input->op->paused || input->hold || input->target_full || progress->discarding;
    if (!input->nodes_known || progress->discarded) {
        next->action = KW_MIGRATION_RECORD;
    } else if (!input->target_up || (!input->source_up && !must_stop)) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else if (must_stop) {
        next->action = KW_MIGRATION_DISCARD;
    } else if (!progress->staged) {
        next->action = KW_MIGRATION_STAGE;
    } else if (progress->copy == KW_COPY_RUNNING) {
        next->action = KW_MIGRATION_COPY;
    } else {
        next->action = progress->unstaged ? KW_MIGRATION_RECORD : KW_MIGRATION_UNSTAGE;
    }
}

/* Plans the transfer of the window's keys. */
static void plan_open(struct kw_migration_next *next, const struct kw_migration_input *input) {
    KW_ASSERT(input->op->transfer_count > 0);
    const struct kw_migration_progress *progress = &input->progress;
    if (!input->nodes_known || !input->source_up || !input->target_up) {
        wait_for(next, RETRY_MS, "a primary is unreachable and some slots are partially migrated");
    } else if (input->owned) {
        next->action = KW_MIGRATION_RECORD;
    } else if (!progress->begun) {
        next->action = KW_MIGRATION_BEGIN;
    } else if (!progress->marked) {
        next->action = KW_MIGRATION_MARK;
    } else if (progress->unconfirmed) {
        next->action = KW_MIGRATION_CONFIRM;
        next->why = KW_MIGRATION_REPLICA_REASON;
    } else if (!progress->opened) {
        next->action = KW_MIGRATION_ACCEPT;
    } else if (progress->has_small_copies && progress->batch <= KW_BATCH_LOCKED) {
        next->action = progress->batch == KW_BATCH_NONE ? KW_MIGRATION_LOCK : KW_MIGRATION_INSTALL;
    } else if (progress->copy == KW_COPY_RUNNING && progress->batch <= KW_BATCH_LOCKED) {
        next->action = KW_MIGRATION_COPY;
    } else if (progress->batch == KW_BATCH_LOCKED || progress->batch == KW_BATCH_INSTALLED) {
        next->action = KW_MIGRATION_SEND;
    } else if (progress->batch != KW_BATCH_NONE) {
        next->action = progress->batch == KW_BATCH_SENT ? KW_MIGRATION_FORGET : KW_MIGRATION_UNLOCK;
    } else if (progress->large_bytes > input->op->large_bytes) {
        next->action = KW_MIGRATION_RECORD;
    } else if (!progress->empty) {
        next->action = KW_MIGRATION_LOCK;
    } else {
        next->action = progress->cleared ? KW_MIGRATION_RECORD : KW_MIGRATION_CLEAR;
    }
}

static void plan_claim(struct kw_migration_next *next, const struct kw_migration_input *input) {
    KW_ASSERT(input->op->step == KW_MIGRATION_CLAIM || input->op->step == KW_MIGRATION_ATOMIC);
    const struct kw_migration_progress *progress = &input->progress;
    if (!input->nodes_known || !input->target_up) {
        wait_for(next, RETRY_MS, "the primary that holds the keys of some slots is unreachable");
    } else if (!progress->claimed) {
        next->action = KW_MIGRATION_TAKE;
    } else if (input->failover) {
        wait_for(next, RETRY_MS, NULL);
    } else if (!input->source_up) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else if (!progress->notified) {
        next->action = KW_MIGRATION_NOTIFY;
    } else {
        next->action = progress->settled ? KW_MIGRATION_RECORD : KW_MIGRATION_SETTLE;
    }
}

/*
 * Plans an atomic migration until the source has given up the window. The nodes run the job by themselves, so POLL
 * continues during a failover, and with either node. RECORD abandons the window.
 */
static void plan_atomic(struct kw_migration_next *next, const struct kw_migration_input *input) {
    if (input->progress.atomic_failed || (!input->nodes_known && input->op->cancelled)) {
        next->action = KW_MIGRATION_RECORD;
    } else if (!input->nodes_known || (!input->source_up && !input->target_up)) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else {
        next->action = KW_MIGRATION_POLL;
    }
}

void kw_migration_plan(struct kw_migration_next *next, const struct kw_migration_input *input) {
    *next = (struct kw_migration_next){.action = KW_MIGRATION_WAIT};
    if (!input->op || input->op->step == KW_MIGRATION_ENDED) return;
    bool may_continue = input->op->step == KW_MIGRATION_CLAIM && !input->target_failover;
    if (input->now_ms < input->progress.quiet_ms) {
        wait_for(next, input->progress.quiet_ms - input->now_ms, NULL);
    } else if (input->op->step == KW_MIGRATION_ATOMIC && !input->progress.empty) {
        plan_atomic(next, input);
    } else if (input->failover && !may_continue) {
        wait_for(next, RETRY_MS, NULL); /* failover takes priority */
    } else if (input->op->step == KW_MIGRATION_READY) {
        plan_ready(next, input);
    } else if (input->op->step == KW_MIGRATION_STAGING) {
        plan_staging(next, input);
    } else if (input->op->step == KW_MIGRATION_OPEN) {
        plan_open(next, input);
    } else {
        plan_claim(next, input);
    }
    /* No keys are locked during a pause. */
    bool blocks_source = next->action == KW_MIGRATION_LOCK || next->action == KW_MIGRATION_MEASURE ||
                         (next->action == KW_MIGRATION_COPY && input->progress.batch == KW_BATCH_NONE);
    if (blocks_source && input->pause_ms) wait_for(next, input->pause_ms, NULL);
}

void kw_migration_plan_advance(struct kw_migration_progress *progress, enum kw_migration_action action) {
    KW_ASSERT(action >= KW_MIGRATION_BEGIN && action <= KW_MIGRATION_CONFIRM);
    progress->unconfirmed = action != KW_MIGRATION_CONFIRM;
    switch (action) {
    case KW_MIGRATION_BEGIN: /* a step that was in flight during a reset may have set other fields */
        *progress = (struct kw_migration_progress){.quiet_ms = progress->quiet_ms, .begun = true};
        break;
    case KW_MIGRATION_MARK: progress->marked = true; break;
    case KW_MIGRATION_ACCEPT: progress->opened = true; break;
    case KW_MIGRATION_LOCK: progress->batch = KW_BATCH_LOCKED; break;
    case KW_MIGRATION_INSTALL: progress->batch = KW_BATCH_INSTALLED; break;
    case KW_MIGRATION_SEND: progress->batch = KW_BATCH_SENT; break;
    case KW_MIGRATION_FORGET: progress->batch = KW_BATCH_FORGOTTEN; break;
    case KW_MIGRATION_UNLOCK:
        progress->batch = KW_BATCH_NONE;
        progress->unconfirmed = progress->empty; /* nobody would remove a replica's locks once the slots have moved */
        break;
    default: break;
    }
}

/* The source keeps no backup of a large key, so the target's replicas must have its copy before SEND deletes it. */
void kw_migration_plan_advance_copy(struct kw_migration_progress *progress, enum kw_migration_action action,
                                    enum kw_migration_copy outcome) {
    KW_ASSERT(action == KW_MIGRATION_COPY || action == KW_MIGRATION_LOCK || action == KW_MIGRATION_SEND);
    progress->copy = outcome;
    if (action != KW_MIGRATION_LOCK && progress->batch != KW_BATCH_LOCKED) return;
    progress->batch = outcome == KW_COPY_NONE ? KW_BATCH_SENT : KW_BATCH_LOCKED;
    progress->unconfirmed = outcome != KW_COPY_RUNNING;
}

bool kw_migration_plan_confirms_target(const struct kw_migration_progress *progress) {
    bool has_new_keys = progress->batch == KW_BATCH_INSTALLED || progress->batch == KW_BATCH_SENT;
    return progress->opened && (progress->batch == KW_BATCH_NONE || has_new_keys || progress->copy == KW_COPY_READY);
}
