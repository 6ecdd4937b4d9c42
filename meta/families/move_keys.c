/*
 * The control loop of a family change. The first half finds the keys and pauses them, and can still be abandoned. The
 * second half moves them in batches, and can only be completed or reversed.
 */
#include "meta/families/move.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/keyspace/family_change.h"
#include "meta/families/move_internal.h"

enum {
    IDLE_MS = 250,
    SCAN_GAP_MS = 8, /* a node scans for 2 ms at a time */
    CONNECT_MS = 3000,
    FORCED_DRAIN_MS = 5000,
    PROXIES_MS = 1000, /* for them to move their subscriptions; this pause is better than lost notifications */
    ALARM_MS = 3000,
    BATCH_US = 40 * 1000, /* the cost of a batch from all shards together, because one shard may receive all of it */
};

#define CANCELED "Canceled a change of the key families."

/* ---- outcomes */

static void complete(struct kw_mover_request *request, const struct kw_family_outcome *outcome) {
    request->fields.done(request->fields.ctx, outcome);
    kw_free(request);
}

void kw_mover_end_change(struct kw_family_mover *mover) {
    struct kw_mover_request *request = mover->request;
    mover->request = NULL;
    if (request) complete(request, &mover->outcome);
    kw_families_free(mover->from);
    kw_families_free(mover->to);
    kw_families_free(mover->original);
    kw_str_clear(&mover->description);
    mover->from = mover->to = mover->original = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    mover->step = KW_MOVER_IDLE;
    mover->cancels = false;
    mover->deadline_ms = mover->paused_ms = mover->failing_ms = mover->largest = 0;
    mover->round.conflict[0] = mover->round.error[0] = '\0';
    kw_task_schedule(&mover->task, STAILQ_EMPTY(&mover->queue) ? IDLE_MS : 0);
}

/* ---- commands to the nodes */

static void start_call(struct kw_node_command *call, const struct kw_family_mover *mover, const char *action) {
    uint64_t change = kw_mover_version(mover, KW_FAMILIES_CHANGE);
    kw_node_command_text(call, "KW.MOVE");
    kw_node_command_text(call, action);
    kw_node_command_number(call, (long long)(change ? change : kw_mover_version(mover, KW_FAMILIES_ROW)));
}

void kw_mover_send_state(struct kw_family_mover *mover, struct kw_family_shard *shard, const char *phase,
                         const struct kw_families *from, const struct kw_families *to) {
    struct kw_node_command call = {0};
    struct kw_arg text = kw_mover_value(mover, from ? KW_FAMILIES_CHANGE : KW_FAMILIES_ROW);
    const struct kw_arg fields[] = {kw_arg_of(phase), kw_families_encoded(from ? from : &kw_families_none),
                                    kw_families_encoded(to), text};
    start_call(&call, mover, "SET");
    kw_node_command_number(&call, (long long)++mover->sent_states);
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) kw_node_command_arg(&call, fields[i].data, fields[i].len);
    kw_family_round_send(shard, &call, mover->step == KW_MOVER_FREEZING || mover->step == KW_MOVER_DELETING, NULL);
}

static void enter_phase(struct kw_family_mover *mover, enum kw_mover_step step, const char *phase) {
    mover->step = step;
    for (unsigned i = 0; i < mover->round.count; i++)
        kw_mover_send_state(mover, &mover->round.shards[i], phase, mover->from, mover->to);
}

/* Sends an action to all shards. A shard without a part of the batch is left out of RESTORE and DELETE. */
static void send_action(struct kw_family_mover *mover, enum kw_mover_step step, const char *action) {
    bool writes = step == KW_MOVER_RESTORING || step == KW_MOVER_DELETING;
    mover->step = step;
    for (struct kw_family_shard *shard = mover->round.shards; shard && shard < mover->round.shards + mover->round.count;
         shard++) {
        struct kw_node_command call = {0}, *part = step == KW_MOVER_RESTORING ? &shard->restores : &shard->deletes;
        if (writes && part->count == 0) continue;
        start_call(&call, mover, action);
        if (writes) {
            kw_node_command_append(&call, part);
            kw_node_command_deinit(part);
        } else {
            kw_node_command_number(&call, BATCH_US / mover->round.count);
            kw_node_command_number(&call, (long long)kw_mover_key_limit_us(mover));
        }
        kw_family_round_send(shard, &call, step >= KW_MOVER_FETCHING, NULL);
    }
}

/* ---- a change */

static void begin(struct kw_family_mover *mover) {
    KW_ASSERT(!mover->request && mover->step == KW_MOVER_IDLE);
    struct kw_mover_request *request = mover->request = STAILQ_FIRST(&mover->queue);
    STAILQ_REMOVE_HEAD(&mover->queue, link);
    mover->from = kw_mover_parse(kw_mover_value(mover, KW_FAMILIES_ROW));
    if (mover->from) mover->to = request->fields.edit(request->fields.ctx, mover->from, &mover->description);
    if (!mover->to) {
        kw_mover_reject(mover, KW_FAMILY_FAILED, "%s",
                        mover->from ? mover->description.data : "a newer version of Keyway has stored the families");
    } else if (strlen(kw_families_text(mover->to)) > kw_meta_tables[KW_META_FAMILIES].value_max / 3) {
        kw_mover_reject(mover, KW_FAMILY_FAILED, "there are too many families");
    } else if (kw_families_same_mapping(mover->from, mover->to)) {
        if (strcmp(kw_families_text(mover->from), kw_families_text(mover->to)) != 0) kw_mover_record_result(mover);
    } else if (kw_mover_check_cluster(mover) || mover->outcome.status == KW_FAMILY_BUSY) {
        mover->step = KW_MOVER_CONNECTING;
        mover->deadline_ms = kw_clock_ms() + CONNECT_MS;
        kw_family_round_connect(&mover->round, true);
        for (unsigned i = 0; i < mover->round.count; i++) { /* the checks are repeated after each round */
            mover->round.shards[i].progress = (struct kw_family_progress){0};
            mover->round.shards[i].incoming_bytes = 0;
            kw_failover_query(mover->options.failover, mover->round.shards[i].primary.id);
        }
        kw_task_schedule(&mover->task, 0);
    }
    if (mover->step == KW_MOVER_IDLE) kw_mover_end_change(mover);
}

static void start_pause(struct kw_family_mover *mover) {
    uint64_t limit_ms = kw_mover_pause_limit_ms(mover);
    mover->paused_ms = kw_clock_ms();
    mover->deadline_ms = mover->paused_ms + (limit_ms ? limit_ms : FORCED_DRAIN_MS);
    enter_phase(mover, KW_MOVER_DRAINING, "draining");
}

/* Runs the step after a round of the first half. Returns false if the change fails. */
static bool prepare(struct kw_family_mover *mover) {
    struct kw_family_progress found = kw_family_round_progress(&mover->round);
    /* An obstacle such as a replica that is joining may be gone in a moment. */
    if (!kw_mover_check_cluster(mover))
        return mover->step == KW_MOVER_CONNECTING && mover->outcome.status == KW_FAMILY_BUSY;
    if (!kw_mover_check_keys(mover, &found) || !kw_mover_check_purpose(mover, &found)) return false;
    if (mover->step == KW_MOVER_CONNECTING) {
        for (unsigned i = 0; i < mover->round.count; i++) {
            if (!kw_control_link_is_up(mover->round.shards[i].link)) return true;
        }
        kw_mover_record_change(mover, KW_MOVER_PREPARING);
    } else if (mover->step == KW_MOVER_PREPARING) {
        enter_phase(mover, KW_MOVER_SCANNING, "scanning");
    } else if (mover->step == KW_MOVER_SCANNING && found.is_scanned) {
        start_pause(mover);
    } else if (mover->step == KW_MOVER_SCANNING || (mover->step == KW_MOVER_DRAINING && found.is_busy)) {
        send_action(mover, mover->step, "NEXT");
        mover->round.gap_ms = mover->step == KW_MOVER_SCANNING ? SCAN_GAP_MS : 1;
    } else if (mover->step == KW_MOVER_DRAINING) {
        enter_phase(mover, KW_MOVER_FREEZING, "frozen");
    } else if (found.is_busy) {
        enter_phase(mover, KW_MOVER_DRAINING,
                    "draining"); /* a transaction has reached another shard, and must finish */
    } else {
        mover->outcome.keys = 0;
        mover->round.pace = (struct kw_family_pace){.cost_us = found.cost_us, .start_ms = kw_clock_ms()};
        kw_mover_record_change(mover, KW_MOVER_DECIDING);
    }
    return true;
}

/* Returns false if something other than the keys makes the first half fail. */
static bool may_go_on(struct kw_family_mover *mover, bool has_new_shards) {
    if (mover->cancels) return kw_mover_reject(mover, KW_FAMILY_FAILED, "the change was canceled");
    if (has_new_shards) return kw_mover_reject(mover, KW_FAMILY_BUSY, "the primaries have changed");
    if (mover->round.error[0]) return kw_mover_reject(mover, KW_FAMILY_BUSY, "%s", mover->round.error);
    if (!mover->deadline_ms || kw_clock_ms() < mover->deadline_ms) return true;
    if (mover->step == KW_MOVER_CONNECTING && !kw_mover_check_cluster(mover)) return false;
    if (mover->step == KW_MOVER_CONNECTING || !kw_family_round_progress(&mover->round).is_busy)
        return kw_mover_reject(mover, KW_FAMILY_BUSY, "a node is slow or unreachable");
    return kw_mover_reject(
        mover, KW_FAMILY_BUSY,
        "a long script or a long or parked transaction uses its keys, or a client has an open MULTI on a node");
}

/* Drops the outstanding replies and the current batch. */
static void reconnect(struct kw_family_mover *mover) {
    kw_family_round_connect(&mover->round, false);
    kw_family_round_connect(&mover->round, true);
    mover->round.batch_keys = 0;
    mover->round.error[0] = '\0';
}

static void abandon(struct kw_family_mover *mover) {
    if (mover->round.waiting) reconnect(mover);
    for (unsigned i = 0; i < mover->round.count; i++) mover->round.shards[i].unconfirmed.replid[0] = '\0';
    if (mover->step == KW_MOVER_CONNECTING)
        kw_mover_end_change(mover);
    else
        kw_mover_record_result(mover);
}

/* Fails the request with the current outcome. The keys that have moved are now the ones to move. */
static void reverse(struct kw_family_mover *mover) {
    KW_ASSERT(!mover->original);
    struct kw_families *to = kw_families_succeed(mover->to, mover->from);
    mover->original = mover->from;
    mover->from = mover->to;
    mover->to = to;
    mover->cancels = false;
    kw_log(KW_LOG_NOTICE, "families: Moving the keys back: %s.", mover->outcome.error);
    if (mover->request) complete(mover->request, &mover->outcome);
    mover->request = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    kw_str_clear(&mover->description);
    kw_str_append_text(&mover->description, CANCELED);
    reconnect(mover);
    kw_mover_record_change(mover, KW_MOVER_DECIDING);
}

/* Runs the step after a round of the second half. A batch is deleted only when the replicas of its targets have it. */
static void move(struct kw_family_mover *mover) {
    struct kw_family_round *round = &mover->round;
    struct kw_family_progress left = kw_family_round_progress(round);
    if (mover->step == KW_MOVER_DECIDING) {
        enter_phase(mover, KW_MOVER_DELETING, "moving");
    } else if (mover->step == KW_MOVER_DELETING) {
        if (round->batch_keys) mover->failing_ms = 0;
        mover->outcome.keys += kw_family_round_end_batch(round);
        send_action(mover, KW_MOVER_FETCHING, "NEXT");
    } else if (mover->step == KW_MOVER_RESTORING) {
        send_action(mover, KW_MOVER_DELETING, "DELETE");
    } else if (!kw_mover_check_largest_key(mover, &left) ||
               (round->batch_keys && !(kw_mover_check_batch(mover) && kw_mover_check_pause(mover, &left)))) {
        reverse(mover);
    } else if (round->batch_keys) {
        send_action(mover, KW_MOVER_RESTORING, "RESTORE");
    } else if (!left.is_scanned) {
        send_action(mover, KW_MOVER_FETCHING, "NEXT");
    } else {
        kw_mover_record_result(mover);
    }
}

/* Starts over with the current primaries, which search for the keys that are left. */
static void retry_move(struct kw_family_mover *mover) {
    struct kw_family_round *round = &mover->round;
    snprintf(mover->error, sizeof(mover->error), "%s", round->count ? round->error : "no cluster is attached");
    if (!mover->failing_ms) mover->failing_ms = kw_clock_ms();
    for (struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        kw_node_command_deinit(&shard->restores);
        kw_node_command_deinit(&shard->deletes);
        shard->unconfirmed.replid[0] = '\0';
    }
    round->batch_keys = 0;
    round->error[0] = '\0';
    mover->step = KW_MOVER_DECIDING;
}

/* ---- activating the result */

static bool awaits_proxies(struct kw_family_mover *mover) {
    if (kw_clock_ms() >= mover->deadline_ms ||
        mover->options.is_loaded(mover->options.ctx, kw_mover_version(mover, KW_FAMILIES_ROW)))
        return false;
    kw_task_schedule(&mover->task, 1);
    return true;
}

/* A node that misses this gets the families from kw_mover_reconcile(). */
static void settle(struct kw_family_mover *mover) {
    uint64_t now = kw_clock_ms();
    if (mover->step == KW_MOVER_FINISHING) mover->deadline_ms = now + (mover->outcome.error ? 0 : PROXIES_MS);
    mover->step = KW_MOVER_PUBLISHING;
    if (awaits_proxies(mover)) return;
    mover->step = KW_MOVER_SETTLING;
    mover->deadline_ms = now + CONNECT_MS;
    for (unsigned i = 0; i < mover->round.count; i++)
        kw_mover_send_state(mover, &mover->round.shards[i], "settled", NULL,
                            mover->outcome.error ? mover->from : mover->to);
    kw_task_schedule(&mover->task, 1);
}

/* ---- the control loop */

static void run_idle(struct kw_family_mover *mover) {
    mover->round.error[0] = '\0';
    if (!mover->has_caught_up) {
        kw_mover_submit(mover, &(struct kw_record){.type = KW_RECORD_NOP});
    } else if (kw_mover_version(mover, KW_FAMILIES_CHANGE)) {
        kw_mover_resume(mover, kw_mover_value(mover, KW_FAMILIES_CHANGE));
    } else if (!kw_mover_reconcile(mover) && !STAILQ_EMPTY(&mover->queue)) {
        begin(mover);
    }
}

static void run(uv_timer_t *timer) {
    struct kw_family_mover *mover = timer->data;
    struct kw_family_round *round = &mover->round;
    kw_task_schedule(&mover->task, mover->step == KW_MOVER_IDLE ? IDLE_MS : KW_MOVER_RETRY_MS);
    if (mover->is_recording) return;
    bool is_preparing = mover->step >= KW_MOVER_CONNECTING && mover->step < KW_MOVER_DECIDING;
    bool is_moving = mover->step >= KW_MOVER_DECIDING && mover->step < KW_MOVER_FINISHING;
    bool has_new_shards = (is_preparing || is_moving || round->waiting) && kw_family_round_connect(round, true);
    if (mover->step == KW_MOVER_SETTLING && kw_clock_ms() > mover->deadline_ms) kw_family_round_connect(round, false);
    if (is_preparing && !may_go_on(mover, has_new_shards)) {
        abandon(mover);
    } else if (is_moving && mover->cancels) {
        kw_mover_reject(mover, KW_FAMILY_FAILED, "the change was canceled");
        reverse(mover);
    } else if (round->waiting) {
        return;
    } else if (is_moving && (has_new_shards || round->error[0] || round->count == 0)) {
        retry_move(mover);
    } else if (!kw_family_round_is_confirmed(round)) {
        kw_task_schedule(&mover->task, 1);
    } else if (is_preparing) {
        if (!prepare(mover)) abandon(mover);
    } else if (is_moving) {
        move(mover);
    } else if (mover->step == KW_MOVER_FINISHING || mover->step == KW_MOVER_PUBLISHING) {
        settle(mover);
    } else if (mover->step == KW_MOVER_IDLE) {
        run_idle(mover);
    } else if (!awaits_proxies(mover)) {
        kw_mover_end_change(mover);
    }
}

/* ---- interface */

const char *kw_family_mover_alarm(const struct kw_family_mover *mover) {
    return mover && mover->failing_ms && kw_clock_ms() - mover->failing_ms > ALARM_MS ? mover->error : NULL;
}

void kw_family_mover_request(struct kw_family_mover *mover, const struct kw_family_request *fields) {
    KW_ASSERT(fields->edit && fields->done && !mover->task.closing);
    struct kw_mover_request *request = kw_calloc(1, sizeof(*request));
    request->fields = *fields;
    STAILQ_INSERT_TAIL(&mover->queue, request, link);
    if (mover->step == KW_MOVER_IDLE) kw_task_schedule(&mover->task, 0);
}

bool kw_family_mover_cancel(struct kw_family_mover *mover) {
    if (mover->step < KW_MOVER_CONNECTING || mover->step >= KW_MOVER_FINISHING) return false;
    mover->cancels = strcmp(mover->description.data, CANCELED) != 0;
    return true;
}

static void destroy(void *owner) {
    struct kw_family_mover *mover = owner;
    KW_ASSERT(!mover->request && STAILQ_EMPTY(&mover->queue) && mover->round.count == 0);
    kw_str_deinit(&mover->description);
    kw_free(mover);
}

struct kw_family_mover *kw_family_mover_new(uv_loop_t *loop, const struct kw_family_mover_options *options) {
    struct kw_family_mover *mover = kw_calloc(1, sizeof(*mover));
    mover->options = *options;
    mover->round = (struct kw_family_round){.task = &mover->task, .failover = options->failover};
    STAILQ_INIT(&mover->queue);
    kw_task_init(&mover->task, loop, options->raft_node, run, destroy, mover);
    kw_task_schedule(&mover->task, 0);
    return mover;
}

void kw_family_mover_close(struct kw_family_mover *mover) {
    const struct kw_family_outcome lost = {KW_FAMILY_BUSY, .in_doubt = true, .error = "the metadata leader changed"};
    kw_task_close(&mover->task);
    kw_family_round_connect(&mover->round, false);
    mover->outcome = lost;
    kw_mover_end_change(mover);
    for (struct kw_mover_request *request; (request = STAILQ_FIRST(&mover->queue));) {
        STAILQ_REMOVE_HEAD(&mover->queue, link);
        complete(request, &lost);
    }
}
