/*
 * Plans slot migrations. Slots move in groups, called windows. The leader opens a window on both primaries, moves its
 * keys in batches, and then lets the target claim the slots. plan.h describes each action, and meta/migration/ carries
 * them out. Each window goes through these actions:
 *
 *   MEASURE - RECORD open - BEGIN - MARK* - ACCEPT* - batches - CLEAR - RECORD claim - TAKE - NOTIFY - SETTLE -
 *   RECORD ready
 *
 * A batch is LOCK* - SEND* - FORGET* - UNLOCK. CONFIRM follows each action with a star, and waits for the replicas.
 * Either shard can fail over at any time, and a replica that had missed an action would do this harm:
 *
 *   LOCK    The source's replica serves a key that the target already has. A client deletes it, and the target's
 *           copy brings it back.
 *   SEND    The target's replica lacks the keys. FORGET has dropped the source's backup, so they are lost. The same
 *           applies to the keys that ACCEPT has restored.
 *   FORGET  The source's replica still has the backup. A client deletes a key on the target, and the repair after
 *           the failover restores it.
 *
 * See docs/internals/migration.md.
 *
 * Large keys are copied in advance, because MIGRATE would block both nodes. On Redis, so are many small keys, because
 * scripts wait while their slot is open. Such a slot has a window of its own, which starts with:
 *
 *   MEASURE - RECORD staging - STAGE - COPY, COPY ... - UNSTAGE - RECORD open
 *
 * A batch of small keys with such copies is LOCK* - INSTALL* - SEND* - FORGET* - UNLOCK. These batches come first.
 * A batch of large keys is COPY, COPY ... - LOCK - COPY ... COPY* - SEND* - FORGET* - UNLOCK.
 *
 * Failure handling:
 *   - A batch is interrupted. Its keys are locked on the source and its replicas, so no client has seen or changed a
 *     copy. ACCEPT deletes those of unsent keys and restores lost ones, and the batch continues with FORGET.
 *   - A transaction takes a lock while the window is being marked, or a promoted replica has an old one. ACCEPT has not
 *     run then, so the target has no keys, and the slots can be unmarked until the transaction ends.
 *   - A large key that cannot be divided blocks both nodes. Its size is recorded first, so that no leader mistakes
 *     that for a failure.
 *   - The source dies. Its successor is promoted and marked as migrating atomically (meta/failover/takeover.c).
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

static bool are_both_up(const struct kw_migration_input *input) {
    return input->source_up && input->target_up;
}

/* ---- step READY */

/* Plans the next window while no slot is open. */
static void plan_ready(struct kw_migration_next *next, const struct kw_migration_input *input) {
    if (input->op->paused && !input->op->cancelled) {
        /* Even if no slot is left. The command that waits for this migration would otherwise start its next one. */
        wait_for(next, RETRY_MS, NULL);
    } else if (input->op->transfer_count == 0) {
        finish(next, NULL);
    } else if (input->op->cancelled) {
        finish(next, "the migration was canceled");
    } else if (input->op->auto_reason) {
        finish(next, "Keyway no longer moves slots automatically");
    } else if (!input->nodes_known) {
        finish(next, "the source or target shard has left the cluster");
    } else if (!are_both_up(input)) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else if (input->hold) {
        wait_for(next, RETRY_MS, input->hold);
    } else if (input->lacks_module) {
        finish(next, "the source or target primary has not loaded the Keyway module (see docs/deploy/module.md)");
    } else if (input->families_pending) {
        wait_for(next, RETRY_MS, "the key families are being updated");
    } else if (input->formats_differ) {
        finish(next, "a target shard cannot read the DUMP format of its source shard. Upgrade the shards to the same "
                     "server version first");
    } else if (input->target_full) {
        finish(next, "the target primary has less than 10% of its maxmemory free");
    } else if (!input->progress.measured) {
        next->action = KW_MIGRATION_MEASURE;
    } else {
        next->action = KW_MIGRATION_RECORD;
    }
}

/* ---- step STAGING */

static bool must_discard(const struct kw_migration_input *input) {
    if (input->progress.discarding) return true; /* some copies may be gone, even if the reason no longer applies */
    if (input->op->cancelled || input->op->paused) return true;
    return input->hold || input->target_full || input->lacks_module;
}

static enum kw_migration_action next_staging_action(const struct kw_migration_progress *progress) {
    if (!progress->staged) return KW_MIGRATION_STAGE;
    if (progress->copy == KW_COPY_RUNNING) return KW_MIGRATION_COPY;
    if (!progress->unstaged) return KW_MIGRATION_UNSTAGE;
    return KW_MIGRATION_RECORD;
}

/* Plans the copy of large keys before their slot opens. RECORD opens it only if the copies were not discarded. */
static void plan_staging(struct kw_migration_next *next, const struct kw_migration_input *input) {
    if (!input->nodes_known || input->progress.discarded) {
        next->action = KW_MIGRATION_RECORD;
    } else if (input->target_up && must_discard(input)) {
        next->action = KW_MIGRATION_DISCARD; /* this does not need the source */
    } else if (!are_both_up(input)) {
        wait_for(next, RETRY_MS, "a primary is unreachable");
    } else {
        next->action = next_staging_action(&input->progress);
    }
}

/* ---- step OPEN */

/* Delays the two records that lead to new slots for both shards, until a former primary's old claim is harmless. */
static void plan_record(struct kw_migration_next *next, const struct kw_migration_input *input) {
    if (input->risks_claim) {
        wait_for(next, RETRY_MS, "a former primary has not rejoined, and the other nodes have not forgotten it yet");
    } else {
        next->action = KW_MIGRATION_RECORD;
    }
}

static enum kw_migration_action next_action_in_batch(const struct kw_migration_progress *progress) {
    if (progress->batch == KW_BATCH_FORGOTTEN) return KW_MIGRATION_UNLOCK;
    if (progress->batch == KW_BATCH_SENT) return KW_MIGRATION_FORGET;
    if (progress->batch == KW_BATCH_INSTALLED) return KW_MIGRATION_SEND;

    KW_ASSERT(progress->batch == KW_BATCH_LOCKED);
    if (progress->has_small_copies) return KW_MIGRATION_INSTALL;
    if (progress->copy == KW_COPY_RUNNING) return KW_MIGRATION_COPY; /* the last changes from before the lock */
    return KW_MIGRATION_SEND;
}

static enum kw_migration_action next_action_between_batches(const struct kw_migration_input *input) {
    const struct kw_migration_progress *progress = &input->progress;
    if (progress->has_small_copies) return KW_MIGRATION_LOCK;
    if (progress->copy == KW_COPY_RUNNING) return KW_MIGRATION_COPY;

    /* The next key blocks both primaries. A leader that did not know its size would take that for a failure. */
    if (progress->large_bytes > input->op->large_bytes) return KW_MIGRATION_RECORD;

    if (!progress->empty) return KW_MIGRATION_LOCK;
    if (!progress->cleared) return KW_MIGRATION_CLEAR;
    return KW_MIGRATION_RECORD;
}

static enum kw_migration_action next_open_action(const struct kw_migration_input *input) {
    const struct kw_migration_progress *progress = &input->progress;
    if (input->owned) return KW_MIGRATION_RECORD;
    if (!progress->begun) return KW_MIGRATION_BEGIN;
    if (!progress->marked) return KW_MIGRATION_MARK;

    /* No action below runs until the replicas have the previous one. */
    if (progress->unconfirmed) return KW_MIGRATION_CONFIRM;
    if (!progress->opened) return KW_MIGRATION_ACCEPT;

    if (progress->batch != KW_BATCH_NONE) return next_action_in_batch(progress);
    return next_action_between_batches(input);
}

/* Plans the transfer of the window's keys. They are on two shards now, so this step ignores a request to stop. */
static void plan_open(struct kw_migration_next *next, const struct kw_migration_input *input) {
    KW_ASSERT(input->op->transfer_count > 0);
    if (!input->nodes_known || !are_both_up(input)) {
        wait_for(next, RETRY_MS, "a primary is unreachable and some slots are partially migrated");
        return;
    }
    if (input->lacks_module && !input->owned) {
        wait_for(next, RETRY_MS,
                 "the source or target primary has not loaded the Keyway module, and some slots are partially "
                 "migrated. Restart it with the module (see docs/deploy/module.md)");
        return;
    }

    next->action = next_open_action(input);
    if (next->action == KW_MIGRATION_CONFIRM) next->why = KW_MIGRATION_REPLICA_REASON;
    if (next->action == KW_MIGRATION_RECORD && input->progress.cleared) plan_record(next, input);
}

/* ---- step CLAIM */

/* The target has all of the keys, so TAKE needs only that node. The later actions need both shards. */
static void plan_claim(struct kw_migration_next *next, const struct kw_migration_input *input) {
    KW_ASSERT(input->op->step == KW_MIGRATION_CLAIM);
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
    } else if (!progress->settled) {
        next->action = KW_MIGRATION_SETTLE;
    } else {
        plan_record(next, input);
    }
}

/* ---- all steps */

/*
 * A failover takes priority, except over a claim. The source's failover waits until its candidate has heard of TAKE
 * (cluster/failover/promotion.c), so each would wait for the other.
 */
static bool yields_to_failover(const struct kw_migration_input *input) {
    if (!input->failover) return false;
    if (input->op->step == KW_MIGRATION_CLAIM) return input->target_failover;
    return true;
}

static void plan_step(struct kw_migration_next *next, const struct kw_migration_input *input) {
    enum kw_migration_step step = input->op->step;
    if (step == KW_MIGRATION_ATOMIC) {
        wait_for(next, RETRY_MS, KW_MIGRATION_ATOMIC_REASON);
    } else if (yields_to_failover(input)) {
        wait_for(next, RETRY_MS, NULL);
    } else if (step == KW_MIGRATION_READY) {
        plan_ready(next, input);
    } else if (step == KW_MIGRATION_STAGING) {
        plan_staging(next, input);
    } else if (step == KW_MIGRATION_OPEN) {
        plan_open(next, input);
    } else {
        plan_claim(next, input);
    }
}

/* The throttle delays only new work for the source. A pause within a batch would keep clients waiting for its keys. */
static bool is_throttled(enum kw_migration_action action, const struct kw_migration_progress *progress) {
    if (action == KW_MIGRATION_COPY) return progress->batch == KW_BATCH_NONE;
    return action == KW_MIGRATION_LOCK || action == KW_MIGRATION_MEASURE;
}

void kw_migration_plan(struct kw_migration_next *next, const struct kw_migration_input *input) {
    *next = (struct kw_migration_next){.action = KW_MIGRATION_WAIT};
    if (!input->op || input->op->step == KW_MIGRATION_ENDED) return;

    /* An earlier command may still be in flight. It could change a node after this leader has inspected it. */
    if (input->now_ms < input->progress.quiet_ms) {
        wait_for(next, input->progress.quiet_ms - input->now_ms, NULL);
        return;
    }

    plan_step(next, input);
    if (input->pause_ms && is_throttled(next->action, &input->progress)) wait_for(next, input->pause_ms, NULL);
}

/* ---- progress */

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
        /* Only the last UNLOCK is confirmed, because no action removes a replica's locks once the slots have moved. */
        progress->unconfirmed = progress->empty;
        break;
    default: break;
    }
}

/* The source keeps no backup of a large key, so the target's replicas must have its copy before SEND deletes it. */
void kw_migration_plan_advance_copy(struct kw_migration_progress *progress, enum kw_migration_action action,
                                    enum kw_migration_copy outcome) {
    KW_ASSERT(action == KW_MIGRATION_COPY || action == KW_MIGRATION_LOCK || action == KW_MIGRATION_SEND);
    progress->copy = outcome;

    bool is_in_batch = action == KW_MIGRATION_LOCK || progress->batch == KW_BATCH_LOCKED;
    if (!is_in_batch) return;

    progress->batch = outcome == KW_COPY_NONE ? KW_BATCH_SENT : KW_BATCH_LOCKED;
    progress->unconfirmed = outcome != KW_COPY_RUNNING;
}

bool kw_migration_plan_confirms_target(const struct kw_migration_progress *progress) {
    if (!progress->opened) return false;              /* MARK changes only the source */
    if (progress->copy == KW_COPY_READY) return true; /* SEND is about to delete the originals */

    bool changed_only_source = progress->batch == KW_BATCH_LOCKED || progress->batch == KW_BATCH_FORGOTTEN;
    return !changed_only_source;
}
