/*
 * See plan.h. The order of the steps, for one window:
 *
 *   MEASURE - RECORD open - BEGIN - ACCEPT - MARK - SEND, CONFIRM, SEND, CONFIRM ... - CLEAR -
 *   RECORD claim - TAKE - TELL - SETTLE - RECORD ready
 *
 * Where the nodes have an atomic migration of their own:
 *
 *   MEASURE - RECORD atomic - SURVEY, SURVEY ... - SETTLE - RECORD ready
 *
 * What each failure would break, and why it does not:
 *   The target dies with keys that only it had: until CONFIRM the source keeps copies; BEGIN and ACCEPT bring them
 * back. The source dies: its successor is promoted and marked in one step (raft/failover/takeover.c). The source dies
 * when the target has claimed the window: a successor that has not heard of it would take the slots back, and the
 * target would drop their keys. So it forgets them in that same step.
 */
#include "cluster/migration/plan.h"

enum { LOOK_AGAIN_MS = 100 };

static void say(struct kw_move_next *next, enum kw_move_action action) {
    next->action = action;
}

static void wait_for(struct kw_move_next *next, uint64_t ms, const char *why) {
    *next = (struct kw_move_next){.action = KW_MOVE_WAIT, .wait_ms = (unsigned)ms, .why = why};
}

static void finish(struct kw_move_next *next, const char *why) {
    next->action = KW_MOVE_FINISH;
    next->why = why;
}

/* No slot is open. */
static void prepare(struct kw_move_next *next, const struct kw_move_world *world) {
    if (world->op->leg_count == 0) {
        finish(next, NULL);
    } else if (world->op->cancelled) {
        finish(next, "the migration was canceled");
    } else if (world->op->paused) {
        wait_for(next, LOOK_AGAIN_MS, NULL);
    } else if (!world->nodes_known) {
        finish(next, "the source or target shard has left the cluster");
    } else if (!world->source_up || !world->target_up) {
        wait_for(next, LOOK_AGAIN_MS, "a primary is unreachable");
    } else if (world->target_lacks_module) {
        finish(next, "the target primary has not loaded the Keyway module (see docs/deploy/module.md)");
    } else if (world->formats_differ) {
        finish(next, "a target shard cannot read the DUMP format of its source shard. Upgrade the shards to the same "
                     "server version first");
    } else if (world->target_full) {
        finish(next, "the target primary has less than 10% of its maxmemory free");
    } else {
        say(next, world->progress.measured ? KW_MOVE_RECORD : KW_MOVE_MEASURE);
    }
}

/* The window's keys are on their way. */
static void carry(struct kw_move_next *next, const struct kw_move_world *world) {
    const struct kw_move_progress *progress = &world->progress;
    if (!world->nodes_known || !world->source_up || !world->target_up) {
        wait_for(next, LOOK_AGAIN_MS, "a primary is unreachable and some slots are partially migrated");
    } else if (world->owned) {
        say(next, KW_MOVE_RECORD);
    } else if (!progress->begun) {
        say(next, KW_MOVE_BEGIN);
    } else if (!progress->opened) {
        say(next, KW_MOVE_ACCEPT);
    } else if (!progress->marked) {
        say(next, KW_MOVE_MARK);
    } else if (progress->unconfirmed) {
        say(next, KW_MOVE_CONFIRM);
        next->why = "the source or target shard has no replica with the latest keys yet";
    } else if (!progress->empty) {
        say(next, KW_MOVE_SEND);
    } else {
        say(next, progress->cleared ? KW_MOVE_RECORD : KW_MOVE_CLEAR);
    }
}

static void claim(struct kw_move_next *next, const struct kw_move_world *world) {
    const struct kw_move_progress *progress = &world->progress;
    if (!world->nodes_known || !world->target_up) {
        wait_for(next, LOOK_AGAIN_MS, "the primary that holds the keys of some slots is unreachable");
    } else if (!progress->claimed) {
        say(next, KW_MOVE_TAKE);
    } else if (world->failover) {
        wait_for(next, LOOK_AGAIN_MS, NULL);
    } else if (!world->source_up) {
        wait_for(next, LOOK_AGAIN_MS, "a primary is unreachable");
    } else if (!progress->told) {
        say(next, KW_MOVE_TELL);
    } else {
        say(next, progress->settled ? KW_MOVE_RECORD : KW_MOVE_SETTLE);
    }
}

/* A successor of the target may not know that the source has given the window away. Then it is told, as always. */
static void survey(struct kw_move_next *next, const struct kw_move_world *world) {
    if (world->progress.empty) {
        claim(next, world);
    } else if (!world->nodes_known || !world->source_up || !world->target_up) {
        wait_for(next, LOOK_AGAIN_MS, "a primary is unreachable");
    } else {
        say(next, world->progress.unable ? KW_MOVE_RECORD : KW_MOVE_SURVEY);
    }
}

void kw_move_plan(struct kw_move_next *next, const struct kw_move_world *world) {
    *next = (struct kw_move_next){.action = KW_MOVE_WAIT};
    if (!world->op || world->op->step == KW_MOVE_ENDED) return;
    bool goes_on = world->op->step == KW_MOVE_CLAIM && !world->of_target;
    if (world->now_ms < world->progress.quiet_ms) {
        wait_for(next, world->progress.quiet_ms - world->now_ms, NULL);
    } else if (world->failover && !goes_on) {
        wait_for(next, LOOK_AGAIN_MS, NULL); /* it comes first */
    } else if (world->op->step == KW_MOVE_READY) {
        prepare(next, world);
    } else if (world->op->step == KW_MOVE_OPEN) {
        carry(next, world);
    } else if (world->op->step == KW_MOVE_ATOMIC) {
        survey(next, world);
    } else {
        claim(next, world);
    }
    bool blocks_source = next->action == KW_MOVE_SEND || next->action == KW_MOVE_MEASURE;
    if (blocks_source && world->break_ms) wait_for(next, world->break_ms, NULL);
}
