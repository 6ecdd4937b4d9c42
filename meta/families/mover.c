/*
 * The family mover's queue of requests, and its control loop. It runs one change at a time, as a state machine (enum
 * kw_mover_state). The state determines both the stage in the Raft log and the phase on the nodes. The normal path is:
 *
 *   1. The nodes scan for the keys whose stored name changes, and then hide the new names from clients.
 *   2. They copy those keys to the new names, while clients keep using the originals.
 *   3. They pause the keys: running transactions drain, the originals freeze, and the last changes are sent.
 *   4. The leader records the new families. This commits the change.
 *   5. The nodes accept the new names, which ends the pause, and delete the originals.
 *
 * Within a state, the mover works in rounds (round.h). It sends a command to every primary, and waits for all replies.
 *
 * A node can fail or stall, a pause can reach its limit, and the leader can change. Before step 4, the originals are
 * intact, so the mover tries again or discards the copies. After it, the mover retries until the originals are gone.
 * Only a forced change that finds keys under the new names commits earlier: it freezes, commits, and then copies.
 *
 *   mover_state.c      the transitions, the invariant, and what each state means
 *   mover_advance.c    the next step while nothing fails
 *   mover_failure.c    the next step after a failure, including those that mover_check.c finds
 *   mover_record.c     the records in the Raft log, and how a new leader resumes from them
 *   mover_nodes.c      the commands to the nodes
 *   mover_reconcile.c  the nodes' copy of the families between changes
 */
#include "meta/families/mover.h"

#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/keyspace/family_change.h"
#include "meta/api/api.h"
#include "meta/families/mover_internal.h"
#include "meta/proxies/opt_out_gate.h"

enum { IDLE_MS = 250, RESTARTS_MAX = 2 };

/* ---- the end of a change */

static void complete(struct kw_mover_request *request, const struct kw_family_outcome *outcome) {
    request->fields.done(request->fields.ctx, outcome);
    kw_free(request);
}

void kw_family_mover_complete_request(struct kw_family_mover *mover) {
    struct kw_mover_request *request = mover->request;
    mover->request = NULL;
    if (request) complete(request, &mover->outcome);
}

static bool gets_another_attempt(const struct kw_family_mover *mover) {
    if (!mover->request || mover->cancels) return false;
    return mover->restarts && mover->request->restarts < RESTARTS_MAX;
}

void kw_family_mover_end_change(struct kw_family_mover *mover) {
    if (gets_another_attempt(mover)) {
        mover->request->restarts++;
        STAILQ_INSERT_HEAD(&mover->queue, mover->request, link);
        mover->request = NULL;
    }
    kw_family_mover_complete_request(mover);

    kw_families_free(mover->from);
    kw_families_free(mover->to);
    kw_str_clear(&mover->description);
    mover->from = mover->to = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    mover->cancels = mover->restarts = false;
    mover->pauses = 0;
    mover->largest = 0;
    mover->deadline_ms = mover->paused_ms = mover->failing_ms = 0;
    mover->ended_ms = kw_clock_ms();
    mover->round.is_lost = false;
    mover->round.conflict[0] = mover->round.error[0] = '\0';

    kw_family_mover_state_enter(mover, KW_MOVER_IDLE);
    kw_task_schedule(&mover->task, STAILQ_EMPTY(&mover->queue) ? IDLE_MS : 0);
}

/* ---- the start of a change */

/* Sets the old and the new families. Otherwise, sets the outcome and returns false. */
static bool edit_families(struct kw_family_mover *mover) {
    mover->from = kw_family_mover_record_parse(kw_family_mover_record_value(mover, KW_FAMILIES_ROW));
    if (!mover->from)
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "a newer version of Keyway has stored the families");

    const struct kw_family_request *request = &mover->request->fields;
    mover->to = request->edit(request->ctx, mover->from, &mover->description);
    if (!mover->to) return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "%s", mover->description.data);

    /* A change that leaves such values as they are must not fail, or they could not be removed one by one. */
    const char *too_early = kw_opt_out_gate_check_families(mover->api, mover->to);
    if (too_early && !kw_opt_out_gate_check_families(mover->api, mover->from))
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "%s", too_early);

    /* The change record must hold both lists and the description. */
    if (strlen(kw_families_text(mover->to)) > kw_meta_tables[KW_META_FAMILIES].value_max / 3)
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "there are too many families");
    return true;
}

static void start_connecting(struct kw_family_mover *mover) {
    mover->deadline_ms = kw_clock_ms() + kw_family_mover_failure_patience_ms(mover);
    kw_family_mover_state_enter(mover, KW_MOVER_CONNECTING);
    kw_family_round_connect(&mover->round, true);

    /* The checks run before the first round too, and must not see the figures of the previous change. */
    for (unsigned i = 0; i < mover->round.count; i++) {
        struct kw_family_shard *shard = &mover->round.shards[i];
        shard->progress = (struct kw_family_progress){0};
        shard->incoming_bytes = 0;
        shard->used_memory = 0;
        kw_failover_node_query(mover->round.failover, shard->primary.id);
    }
    kw_task_schedule(&mover->task, 0);
}

/* Starts the first request in the queue. Returns false if its outcome is already known. */
static bool begin_change(struct kw_family_mover *mover) {
    KW_ASSERT(mover->state == KW_MOVER_IDLE);
    KW_ASSERT(!mover->request);
    mover->request = STAILQ_FIRST(&mover->queue);
    STAILQ_REMOVE_HEAD(&mover->queue, link);
    if (!edit_families(mover)) return false;

    if (kw_family_change_keeps_mapping(mover->from, mover->to)) {
        bool differs = strcmp(kw_families_text(mover->from), kw_families_text(mover->to)) != 0;
        if (differs) kw_family_mover_record_result(mover);
        return differs;
    }

    /* A busy cluster may become ready before the deadline for connecting. */
    bool is_ready = kw_family_mover_check_cluster(mover);
    if (!is_ready && mover->outcome.status != KW_FAMILY_BUSY) return false;
    start_connecting(mover);
    return true;
}

/* ---- the control loop */

static void run_idle(struct kw_family_mover *mover) {
    kw_family_round_forget_failure(&mover->round);

    /* The log may hold a record that is not applied yet. Once an empty write has succeeded, all earlier ones are. */
    if (!mover->has_caught_up) {
        kw_family_mover_record_submit(mover, &(struct kw_meta_record){.type = KW_META_RECORD_NOP});
        return;
    }

    bool must_wait = kw_family_mover_reconcile(mover);
    bool has_recorded_change = kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE) != 0;
    if (must_wait) {
        if (has_recorded_change) kw_task_schedule(&mover->task, KW_MOVER_RETRY_MS);
    } else if (has_recorded_change) {
        kw_family_mover_record_resume(mover, kw_family_mover_record_value(mover, KW_FAMILIES_CHANGE));
    } else if (!STAILQ_EMPTY(&mover->queue)) {
        bool has_begun = begin_change(mover);
        if (!has_begun) kw_family_mover_end_change(mover);
    }
}

/* Without the authority, a command is not sent, which would count as a failure of its node. The mover waits instead. */
static bool awaits_authority(const struct kw_family_mover *mover) {
    bool is_attached = kw_meta_state_map(kw_family_mover_metadata(mover))->node_count > 0;
    if (!is_attached || mover->round.count == 0) return false;
    return !kw_authority_is_held(kw_failover_node_authority(mover->round.failover));
}

/* Outside a change, the mover gives up on the reply of a former primary, and on a node that is slow to settle. */
static void drop_late_replies(struct kw_family_mover *mover) {
    if (mover->round.waiting) kw_family_round_connect(&mover->round, true);

    bool is_late = mover->state == KW_MOVER_SETTLING && kw_clock_ms() > mover->deadline_ms;
    if (is_late) kw_family_round_connect(&mover->round, false);
}

/* Runs periodically, and whenever a round or a write to the Raft log ends. */
static void run(uv_timer_t *timer) {
    struct kw_family_mover *mover = timer->data;
    struct kw_family_round *round = &mover->round;
    kw_task_schedule(&mover->task, mover->state == KW_MOVER_IDLE ? IDLE_MS : KW_MOVER_RETRY_MS);
    if (mover->is_recording || awaits_authority(mover)) return;

    if (kw_family_mover_state_is_changing(mover->state)) {
        bool has_new_shards = kw_family_round_connect(round, true);
        bool has_failed = kw_family_mover_failure_handle(mover, has_new_shards);
        if (has_failed) return;
    } else {
        drop_late_replies(mover);
    }
    if (round->waiting) return;

    bool is_confirmed = kw_family_round_is_confirmed(round);
    if (!is_confirmed)
        kw_task_schedule(&mover->task, 1);
    else if (mover->state == KW_MOVER_IDLE)
        run_idle(mover);
    else
        kw_family_mover_advance(mover);
}

/* ---- interface */

const char *kw_family_mover_alarm(const struct kw_family_mover *mover) {
    if (!mover || !mover->failing_ms) return NULL;
    if (kw_family_mover_state_is_revocable(mover->state)) return NULL; /* it gives up by itself */
    return kw_clock_ms() - mover->failing_ms > KW_MOVER_ALARM_MS ? mover->alarm : NULL;
}

bool kw_family_mover_is_waiting(const struct kw_family_mover *mover) {
    if (!mover || !kw_family_mover_state_runs_rounds(mover->state)) return false;
    return kw_clock_ms() - mover->sent_ms > KW_MOVER_ALARM_MS;
}

void kw_family_mover_request(struct kw_family_mover *mover, const struct kw_family_request *fields) {
    KW_ASSERT(fields->edit && fields->done && !mover->task.closing);
    struct kw_mover_request *request = kw_calloc(1, sizeof(*request));
    request->fields = *fields;
    STAILQ_INSERT_TAIL(&mover->queue, request, link);
    if (mover->state == KW_MOVER_IDLE) kw_task_schedule(&mover->task, 0);
}

static void fail_queued(struct kw_family_mover *mover, const struct kw_family_outcome *outcome) {
    while (!STAILQ_EMPTY(&mover->queue)) {
        struct kw_mover_request *request = STAILQ_FIRST(&mover->queue);
        STAILQ_REMOVE_HEAD(&mover->queue, link);
        complete(request, outcome);
    }
}

/* The queued requests fail too, because a proxy that has reconnected has queued the same change again. */
bool kw_family_mover_cancel(struct kw_family_mover *mover) {
    if (!kw_family_mover_state_is_changing(mover->state)) return false;

    mover->cancels = !kw_family_mover_state_must_complete(mover->state);
    if (mover->cancels) fail_queued(mover, &kw_family_mover_failure_canceled);
    return mover->cancels;
}

static void destroy(void *owner) {
    struct kw_family_mover *mover = owner;
    KW_ASSERT(!mover->request && STAILQ_EMPTY(&mover->queue) && mover->round.count == 0);
    kw_str_deinit(&mover->description);
    kw_free(mover);
}

struct kw_family_mover *kw_family_mover_new(struct kw_api *api) {
    struct kw_family_mover *mover = kw_calloc(1, sizeof(*mover));
    mover->api = api;
    mover->round = (struct kw_family_round){.task = &mover->task, .failover = api->failover};
    STAILQ_INIT(&mover->queue);
    kw_task_init(&mover->task, api->loop, api->raft_node, run, destroy, mover);
    kw_task_schedule(&mover->task, 0);
    return mover;
}

void kw_family_mover_close(struct kw_family_mover *mover) {
    const struct kw_family_outcome lost = {KW_FAMILY_BUSY, .in_doubt = true, .error = "the metadata leader changed"};
    kw_task_close(&mover->task);
    kw_family_round_connect(&mover->round, false);
    mover->outcome = lost;
    kw_family_mover_end_change(mover);
    fail_queued(mover, &lost);
}
