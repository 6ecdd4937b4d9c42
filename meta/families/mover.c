/*
 * The control loop of a family change. The nodes find the keys and copy them while clients run. They then pause the
 * keys for the last changes. Until the new families are recorded, any failure only discards the copies.
 */
#include "meta/families/mover.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/migration/op.h"
#include "cluster/restore.h"
#include "meta/families/mover_internal.h"
#include "meta/proxies/registry.h"
#include "meta/state/operations.h"

enum {
    IDLE_MS = 250,
    GAP_MS = 8, /* between two steps, each of which takes a node a few milliseconds */
    BRIEF_WAIT_MS = 3000,
    FORCED_STEP_MS = 5000, /* for draining, and then for each round */
    PROXIES_MS = 1000,     /* for them to move their subscriptions; this pause is better than lost notifications */
    ALARM_MS = 3000,
    PATIENCE_MS = 15 * 1000, /* with a node that keeps failing, while no client waits */
    ROUND_BYTES = 512 << 10, /* from all shards together, because one shard may receive all of it */
    PAUSES_MAX = 3,
    RESTARTS_MAX = 2,
};

/* ---- outcomes */

static const struct kw_family_outcome canceled = {KW_FAMILY_FAILED, .error = "the change was canceled"};

static void complete(struct kw_mover_request *request, const struct kw_family_outcome *outcome) {
    request->fields.done(request->fields.ctx, outcome);
    kw_free(request);
}

static void complete_current(struct kw_family_mover *mover) {
    struct kw_mover_request *request = mover->request;
    mover->request = NULL;
    if (request) complete(request, &mover->outcome);
}

void kw_family_mover_end_change(struct kw_family_mover *mover) {
    if (mover->restarts && !mover->cancels && mover->request && mover->request->restarts++ < RESTARTS_MAX) {
        STAILQ_INSERT_HEAD(&mover->queue, mover->request, link);
        mover->request = NULL;
    }
    complete_current(mover);
    kw_families_free(mover->from);
    kw_families_free(mover->to);
    kw_str_clear(&mover->description);
    mover->from = mover->to = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    mover->step = KW_MOVER_IDLE;
    mover->stage = KW_STAGE_PREPARE;
    mover->phase = KW_NODES_SETTLED;
    mover->cancels = mover->restarts = mover->round.is_lost = false;
    mover->pauses = 0;
    mover->deadline_ms = mover->paused_ms = mover->failing_ms = mover->largest = 0;
    mover->round.conflict[0] = mover->round.error[0] = '\0';
    kw_task_schedule(&mover->task, STAILQ_EMPTY(&mover->queue) ? IDLE_MS : 0);
}

/* ---- commands to the nodes */

static struct kw_node_command start_call(const struct kw_family_mover *mover, const char *action) {
    struct kw_node_command call = {0};
    unsigned long long change = kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE);
    kw_node_command_words(&call, "KW.MOVE %s %llu", action,
                          change ? change : kw_family_mover_record_version(mover, KW_FAMILIES_ROW));
    return call;
}

void kw_family_mover_send_state(struct kw_family_mover *mover, struct kw_family_shard *shard, enum kw_mover_phase phase,
                                const struct kw_families *to) {
    static const char *const names[] = {"settled", "scanning", "copying",   "draining",
                                        "frozen",  "cleaning", "discarding"};
    const struct kw_arg fields[] = {kw_arg_of(names[phase]),
                                    kw_families_encoded(phase == KW_NODES_SETTLED ? &kw_families_none : mover->from),
                                    kw_families_encoded(to), kw_family_mover_record_value(mover, KW_FAMILIES_ROW),
                                    kw_family_mover_record_value(mover, KW_FAMILIES_CHANGE)};
    shard->has_failed = false;
    struct kw_node_command call = start_call(mover, "SET");
    kw_node_command_number(&call, (long long)++mover->sent_states);
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) kw_node_command_arg(&call, fields[i].data, fields[i].len);
    kw_family_round_send(shard, &call, phase >= KW_NODES_FROZEN, NULL);
}

static void enter_phase(struct kw_family_mover *mover, enum kw_mover_phase phase) {
    mover->step = KW_MOVER_ENTERING;
    mover->phase = phase;
    mover->sent_ms = kw_clock_ms();
    for (unsigned i = 0; i < mover->round.count; i++)
        kw_family_mover_send_state(mover, &mover->round.shards[i], phase, mover->to);
}

static bool has_transfers(const struct kw_family_mover *mover) {
    return mover->stage == KW_STAGE_COPY || mover->stage == KW_STAGE_MOVE;
}

static void start_transfers(struct kw_family_mover *mover) {
    struct kw_node_command owners = {0};
    kw_family_round_append_owners(&mover->round, &owners);
    for (unsigned i = 0; i < mover->round.count; i++) {
        struct kw_node_command call = start_call(mover, "START");
        kw_node_command_number(&call, (long long)mover->sent_states);
        kw_node_command_append(&call, &owners);
        kw_family_round_send(&mover->round.shards[i], &call, false, NULL);
    }
    kw_node_command_deinit(&owners);
}

/* The shards that still have much to send share most of a round. */
static void send_next(struct kw_family_mover *mover, unsigned gap_ms) {
    struct kw_family_round *round = &mover->round;
    unsigned senders = 0;
    mover->step = KW_MOVER_WORKING;
    mover->sent_ms = kw_clock_ms();
    for (unsigned i = 0; i < round->count; i++) senders += !round->shards[i].progress.is_done;
    for (unsigned i = 0; i < round->count; i++) {
        struct kw_family_shard *shard = &round->shards[i];
        if (shard->has_failed && mover->stage >= KW_STAGE_CLEAN)
            kw_family_mover_send_state(mover, shard, mover->phase, mover->to);
        struct kw_node_command call = start_call(mover, "NEXT");
        kw_node_command_number(&call, has_transfers(mover)
                                          ? ROUND_BYTES / (senders && !shard->progress.is_done ? senders : round->count)
                                          : 0);
        kw_node_command_arg(&call, shard->ack.data, shard->ack.len);
        kw_family_round_send(shard, &call, mover->phase >= KW_NODES_FROZEN, NULL);
    }
    round->gap_ms = gap_ms;
}

static void send_apply(struct kw_family_mover *mover, unsigned gap_ms) {
    mover->step = KW_MOVER_APPLYING;
    struct kw_node_command prefix = start_call(mover, "APPLY");
    kw_family_round_apply(&mover->round, &prefix);
    kw_node_command_deinit(&prefix);
    if (mover->round.waiting)
        mover->round.gap_ms = gap_ms;
    else
        kw_task_schedule(&mover->task, gap_ms ? gap_ms : 1);
}

/* ---- a change */

/* A slot migration takes long, and itself waits for a change that has begun. */
static uint64_t patience_ms(const struct kw_family_mover *mover) {
    return kw_operations_is_migrating(kw_family_mover_state(mover)) ? BRIEF_WAIT_MS : PATIENCE_MS;
}

static void begin(struct kw_family_mover *mover) {
    KW_ASSERT(!mover->request && mover->step == KW_MOVER_IDLE);
    struct kw_mover_request *request = mover->request = STAILQ_FIRST(&mover->queue);
    STAILQ_REMOVE_HEAD(&mover->queue, link);
    mover->from = kw_family_mover_record_parse(kw_family_mover_record_value(mover, KW_FAMILIES_ROW));
    if (mover->from) mover->to = request->fields.edit(request->fields.ctx, mover->from, &mover->description);
    if (!mover->to) {
        kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "%s",
                                   mover->from ? mover->description.data
                                               : "a newer version of Keyway has stored the families");
    } else if (strlen(kw_families_text(mover->to)) > kw_meta_tables[KW_META_FAMILIES].value_max / 3) {
        kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "there are too many families");
    } else if (kw_family_change_keeps_mapping(mover->from, mover->to)) {
        if (strcmp(kw_families_text(mover->from), kw_families_text(mover->to)) != 0)
            kw_family_mover_record_result(mover);
    } else if (kw_family_mover_check_cluster(mover) || mover->outcome.status == KW_FAMILY_BUSY) {
        mover->step = KW_MOVER_CONNECTING;
        mover->deadline_ms = kw_clock_ms() + patience_ms(mover);
        kw_family_round_connect(&mover->round, true);
        for (unsigned i = 0; i < mover->round.count; i++) { /* the checks are repeated after each round */
            mover->round.shards[i].progress = (struct kw_family_progress){0};
            mover->round.shards[i].incoming_bytes = 0;
            mover->round.shards[i].used_memory = 0;
            kw_failover_node_query(mover->round.failover, mover->round.shards[i].primary.id);
        }
        kw_task_schedule(&mover->task, 0);
    }
    if (mover->step == KW_MOVER_IDLE) kw_family_mover_end_change(mover);
}

static bool awaits_proxies(struct kw_family_mover *mover) {
    if (kw_clock_ms() >= mover->recorded_ms + PROXIES_MS ||
        kw_proxy_registry_all_acknowledged(mover->api, KW_PROXY_LOADED,
                                           kw_family_mover_record_version(mover, KW_FAMILIES_ROW)))
        return false;
    kw_task_schedule(&mover->task, 1);
    return true;
}

/* Starts the stage that has been recorded, or starts it over with other primaries. */
static void enter_stage(struct kw_family_mover *mover) {
    static const enum kw_mover_phase phases[] = {KW_NODES_SCANNING, KW_NODES_COPYING, KW_NODES_FROZEN,
                                                 KW_NODES_CLEANING, KW_NODES_DISCARDING};
    if ((mover->stage == KW_STAGE_COPY || mover->stage == KW_STAGE_CLEAN) && awaits_proxies(mover)) return;
    enter_phase(mover, phases[mover->stage]);
    if (has_transfers(mover)) start_transfers(mover);
}

/* The rest of the limit is for recording the result. */
static void start_pause(struct kw_family_mover *mover) {
    uint64_t limit_ms = kw_family_mover_check_pause_limit_ms(mover);
    mover->pauses++;
    mover->paused_ms = kw_clock_ms();
    mover->deadline_ms = mover->paused_ms + (limit_ms ? limit_ms - limit_ms / 4 : FORCED_STEP_MS);
    enter_phase(mover, KW_NODES_DRAINING);
}

static void continue_copying(struct kw_family_mover *mover, const struct kw_family_progress *found, bool is_sent) {
    /* A node that has restarted since the scan must find its keys again. */
    bool is_prepared = mover->stage == KW_STAGE_PREPARE && found->is_done && !found->is_busy;
    if (is_prepared && !found->copies) {
        kw_family_mover_record_change(mover, KW_STAGE_COPY);
    } else if ((is_prepared || is_sent || kw_family_mover_check_overdue(mover, found)) &&
               (!mover->pauses || kw_clock_ms() >= mover->resumed_ms + ALARM_MS)) {
        start_pause(mover);
    } else {
        uint64_t wait_ms = mover->stage == KW_STAGE_PREPARE ? BRIEF_WAIT_MS : PATIENCE_MS;
        if (!found->is_busy || !mover->deadline_ms) mover->deadline_ms = found->is_busy ? kw_clock_ms() + wait_ms : 0;
        send_next(mover, 1);
    }
}

/* The in-sync replicas have everything so far. */
static void continue_frozen(struct kw_family_mover *mover, const struct kw_family_progress *found, bool is_sent) {
    if (found->is_busy && mover->stage != KW_STAGE_MOVE) {
        enter_phase(mover, KW_NODES_DRAINING); /* a transaction has reached another shard, and must finish */
    } else if (mover->stage == KW_STAGE_PREPARE || is_sent) {
        mover->outcome = (struct kw_family_outcome){.keys = found->keys};
        kw_family_mover_record_change(mover, is_sent ? KW_STAGE_CLEAN : KW_STAGE_MOVE);
    } else {
        if (!kw_family_mover_check_pause_limit_ms(mover))
            mover->deadline_ms = kw_clock_ms() + FORCED_STEP_MS + kw_migration_block_ms(mover->largest);
        send_next(mover, 0);
    }
}

/* Runs the next step, once all nodes have replied to the last one. */
static void advance(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    bool is_sent = mover->step == KW_MOVER_APPLYING && found->is_done && kw_family_round_is_applied(&mover->round);
    if (mover->step == (has_transfers(mover) ? KW_MOVER_APPLYING : KW_MOVER_WORKING)) mover->failing_ms = 0;
    mover->is_entering_stage = mover->step == KW_MOVER_RECORDING;
    if (mover->is_entering_stage) {
        enter_stage(mover);
    } else if (mover->step == KW_MOVER_WORKING && has_transfers(mover)) {
        send_apply(mover, mover->paused_ms || (found->is_copied && !found->is_done) ? 0 : GAP_MS);
    } else if (mover->phase == KW_NODES_COPYING) {
        continue_copying(mover, found, is_sent);
    } else if (mover->phase == KW_NODES_FROZEN) {
        continue_frozen(mover, found, is_sent);
    } else if (mover->phase == KW_NODES_DRAINING && !found->is_busy) {
        enter_phase(mover, KW_NODES_FROZEN);
    } else if (mover->phase == KW_NODES_DRAINING || !found->is_done) {
        send_next(mover, mover->paused_ms ? 1 : GAP_MS);
    } else if (mover->phase == KW_NODES_SCANNING) {
        enter_phase(mover, KW_NODES_COPYING);
    } else {
        kw_family_mover_record_result(mover);
    }
}

/* ---- failures */

static void forget_failure(struct kw_family_mover *mover, bool reconnects) {
    if (reconnects && kw_family_round_connect(&mover->round, false)) kw_family_round_connect(&mover->round, true);
    for (unsigned i = 0; i < mover->round.count; i++) mover->round.shards[i].unconfirmed.replid[0] = '\0';
    mover->round.error[0] = '\0';
    mover->round.is_lost = false;
}

/* Ends the change with the current outcome. */
static void abandon(struct kw_family_mover *mover) {
    KW_ASSERT(mover->outcome.error && mover->stage <= KW_STAGE_COPY);
    forget_failure(mover, mover->round.waiting);
    if (mover->step == KW_MOVER_CONNECTING)
        kw_family_mover_end_change(mover);
    else if (mover->stage == KW_STAGE_PREPARE)
        kw_family_mover_record_result(mover);
    else
        kw_family_mover_record_change(mover, KW_STAGE_DISCARD);
}

/* Handles a failure that may pass, such as an expired lease. It ends a pause, and repeats a step that has failed. */
static void back_off(struct kw_family_mover *mover) {
    uint64_t now = kw_clock_ms();
    if (!mover->failing_ms) mover->failing_ms = now;
    if (mover->paused_ms ? mover->pauses == PAUSES_MAX : now - mover->failing_ms > patience_ms(mover)) {
        abandon(mover);
    } else if (mover->paused_ms || (mover->round.error[0] && !mover->round.waiting)) {
        if (mover->paused_ms) mover->resumed_ms = now;
        mover->paused_ms = mover->deadline_ms = 0;
        forget_failure(mover, false);
        if (mover->is_entering_stage)
            mover->step = KW_MOVER_RECORDING;
        else if (mover->phase == KW_NODES_SCANNING)
            send_next(mover, 0); /* entering this phase would restart the scan */
        else
            enter_phase(mover, KW_NODES_COPYING);
        mover->round.gap_ms = KW_MOVER_RETRY_MS;
    }
}

/* A transaction that has used up this pause may use up the next. Only a copy that has taken long is worth that risk. */
static bool is_worth_another_pause(const struct kw_family_mover *mover, const struct kw_family_progress *found) {
    enum { COPY_TO_PAUSE = 10 };
    uint64_t now = kw_clock_ms(), pause_ms = now - mover->paused_ms;
    bool has_stalled = now - mover->sent_ms > pause_ms / 2;
    return !found->is_busy || has_stalled || now - mover->recorded_ms >= COPY_TO_PAUSE * pause_ms;
}

/* Checks a change that can still be abandoned. Returns false if it has handled a failure. */
static bool check_revocable(struct kw_family_mover *mover, bool has_new_shards) {
    struct kw_family_round *round = &mover->round;
    struct kw_family_progress found = kw_family_round_progress(round);
    bool may_pass = false;
    mover->outcome = (struct kw_family_outcome){0};
    if (mover->cancels) {
        mover->outcome = canceled;
    } else if (has_new_shards || round->error[0]) {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "%s",
                                   has_new_shards ? "the primaries have changed" : round->error);
        may_pass = !has_new_shards && !round->is_lost;
        mover->restarts = has_new_shards || (round->is_lost && mover->stage == KW_STAGE_COPY);
    } else if (mover->deadline_ms && kw_clock_ms() >= mover->deadline_ms) {
        kw_family_mover_check_fail_late(mover);
        may_pass = mover->paused_ms && is_worth_another_pause(mover, &found);
    } else if (!kw_family_mover_check_cluster(mover)) {
        /* A replica may be joining, for example. A restore replaces the families that this change has edited. */
        may_pass = mover->outcome.status == KW_FAMILY_BUSY && !kw_family_mover_record_version(mover, KW_RESTORE_KEY);
        if (may_pass && mover->step == KW_MOVER_CONNECTING) return false;
    } else if (kw_family_mover_check_keys(mover, &found)) {
        return true;
    }
    (may_pass ? back_off : abandon)(mover);
    return false;
}

/* The other stages start over until they succeed. The request need not wait for a shard that cannot delete its keys. */
static bool check_irrevocable(struct kw_family_mover *mover, bool has_new_shards) {
    struct kw_family_round *round = &mover->round;
    uint64_t now = kw_clock_ms();
    bool is_silent = mover->step != KW_MOVER_RECORDING && now - mover->sent_ms > ALARM_MS;
    if (mover->stage != KW_STAGE_MOVE && (is_silent || kw_family_mover_alarm(mover))) complete_current(mover);
    if (!has_new_shards && !round->error[0] && round->count) return true;
    if (round->waiting && !is_silent) return false;
    snprintf(mover->alarm, sizeof(mover->alarm), "%s", round->count ? round->error : "no cluster is attached");
    if (!mover->failing_ms) mover->failing_ms = now;
    if (has_new_shards || round->waiting || mover->stage == KW_STAGE_MOVE) mover->step = KW_MOVER_RECORDING;
    forget_failure(mover, round->waiting);
    if (mover->step != KW_MOVER_RECORDING) send_next(mover, KW_MOVER_RETRY_MS); /* the other shards keep deleting */
    return false;
}

/* ---- activating the result */

/* A node that misses this gets the families from kw_family_mover_nodes_reconcile(). */
static void settle(struct kw_family_mover *mover) {
    mover->step = KW_MOVER_SETTLING;
    mover->deadline_ms = kw_clock_ms() + BRIEF_WAIT_MS;
    for (unsigned i = 0; i < mover->round.count; i++)
        kw_family_mover_send_state(mover, &mover->round.shards[i], KW_NODES_SETTLED,
                                   mover->outcome.error ? mover->from : mover->to);
    kw_task_schedule(&mover->task, 1);
}

/* ---- the control loop */

static void run_idle(struct kw_family_mover *mover) {
    forget_failure(mover, false);
    if (!mover->has_caught_up) {
        kw_family_mover_record_submit(mover, &(struct kw_meta_record){.type = KW_META_RECORD_NOP});
    } else if (kw_family_mover_nodes_reconcile(mover)) {
        if (kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE))
            kw_task_schedule(&mover->task, KW_MOVER_RETRY_MS);
    } else if (kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE)) {
        kw_family_mover_record_resume(mover, kw_family_mover_record_value(mover, KW_FAMILIES_CHANGE));
    } else if (!STAILQ_EMPTY(&mover->queue)) {
        begin(mover);
    }
}

static bool is_connected(const struct kw_family_round *round) {
    for (unsigned i = 0; i < round->count; i++)
        if (!kw_control_link_is_up(round->shards[i].link)) return false;
    return true;
}

/* A refused command would count as a failure of its node, so the next step waits instead. */
static bool awaits_authority(const struct kw_family_mover *mover) {
    bool is_attached = kw_meta_state_map(kw_family_mover_state(mover))->node_count > 0;
    return is_attached && mover->round.count > 0 &&
           !kw_authority_is_held(kw_failover_node_authority(mover->round.failover));
}

static void run(uv_timer_t *timer) {
    struct kw_family_mover *mover = timer->data;
    struct kw_family_round *round = &mover->round;
    kw_task_schedule(&mover->task, mover->step == KW_MOVER_IDLE ? IDLE_MS : KW_MOVER_RETRY_MS);
    if (mover->is_recording || awaits_authority(mover)) return;
    bool is_changing = mover->step >= KW_MOVER_CONNECTING && mover->step < KW_MOVER_FINISHING;
    bool has_new_shards = (is_changing || round->waiting) && kw_family_round_connect(round, true);
    if (mover->step == KW_MOVER_SETTLING && kw_clock_ms() > mover->deadline_ms) kw_family_round_connect(round, false);
    if (is_changing && !(mover->stage <= KW_STAGE_COPY ? check_revocable : check_irrevocable)(mover, has_new_shards))
        return;
    if (round->waiting) return;
    if (!kw_family_round_is_confirmed(round)) {
        kw_task_schedule(&mover->task, 1);
    } else if (mover->step == KW_MOVER_CONNECTING) {
        if (is_connected(round)) kw_family_mover_record_change(mover, KW_STAGE_PREPARE);
    } else if (is_changing) {
        struct kw_family_progress found = kw_family_round_progress(round);
        advance(mover, &found);
    } else if (mover->step == KW_MOVER_FINISHING) {
        settle(mover);
    } else if (mover->step == KW_MOVER_IDLE) {
        run_idle(mover);
    } else if (!awaits_proxies(mover)) {
        kw_family_mover_end_change(mover);
    }
}

/* ---- interface */

const char *kw_family_mover_alarm(const struct kw_family_mover *mover) {
    bool is_failing = mover && mover->stage > KW_STAGE_COPY && mover->failing_ms;
    return is_failing && kw_clock_ms() - mover->failing_ms > ALARM_MS ? mover->alarm : NULL;
}

bool kw_family_mover_is_waiting(const struct kw_family_mover *mover) {
    return mover && mover->step > KW_MOVER_RECORDING && mover->step < KW_MOVER_FINISHING &&
           kw_clock_ms() - mover->sent_ms > ALARM_MS;
}

void kw_family_mover_request(struct kw_family_mover *mover, const struct kw_family_request *fields) {
    KW_ASSERT(fields->edit && fields->done && !mover->task.closing);
    struct kw_mover_request *request = kw_calloc(1, sizeof(*request));
    request->fields = *fields;
    STAILQ_INSERT_TAIL(&mover->queue, request, link);
    if (mover->step == KW_MOVER_IDLE) kw_task_schedule(&mover->task, 0);
}

static void fail_queued(struct kw_family_mover *mover, const struct kw_family_outcome *outcome) {
    for (struct kw_mover_request *request; (request = STAILQ_FIRST(&mover->queue));) {
        STAILQ_REMOVE_HEAD(&mover->queue, link);
        complete(request, outcome);
    }
}

/* The queue has the same change again if its proxy has reconnected. */
bool kw_family_mover_cancel(struct kw_family_mover *mover) {
    if (mover->step < KW_MOVER_CONNECTING || mover->step >= KW_MOVER_FINISHING) return false;
    mover->cancels = mover->stage != KW_STAGE_MOVE && mover->stage != KW_STAGE_CLEAN;
    if (mover->cancels) fail_queued(mover, &canceled);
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
