/*
 * Migrates slots from one shard, the source, to another, the target. Start reading here.
 *
 * An operation is a record in the replicated state (cluster/migration/op.h). It has a transfer for each pair of shards,
 * and migrator.c gives each active transfer a control loop, which is this file. A transfer moves a few slots at a time,
 * called a window. The leader records each phase of a window before it runs the steps of that phase:
 *
 *   Phase     Step               File       Effect
 *   READY     MEASURE            window.c   Chooses the slots of the window.
 *   STAGING   STAGE to UNSTAGE   parts.c    Only for large or many keys: builds hidden copies on the target.
 *   OPEN      BEGIN              repair.c   Reads what an interrupted batch has left in the source's backup key.
 *             MARK               mark.c     The source starts to redirect clients for the keys that it lacks.
 *             ACCEPT             repair.c   The target starts to serve those clients, and repairs that batch.
 *             LOCK to UNLOCK     batch.c    Moves one batch of keys. This repeats until the source has none left.
 *             CLEAR              batch.c    Deletes the backup key.
 *   CLAIM     TAKE to SETTLE     claim.c    The target takes the slots, and the other nodes learn of that.
 *
 * The next READY is recorded together with the new slot map. Between the steps of OPEN, CONFIRM waits for the replicas
 * (replicas.c). A batch of keys that have hidden copies renames those instead of running MIGRATE (parts.c and
 * rename_batch.c).
 *
 * evaluate() describes the situation to the planner (cluster/migration/plan.c), which chooses one step. That is a wait,
 * a record, or commands to the nodes (dispatch.c and step.c). The next evaluation follows when the step has ended.
 *
 * Progress within a phase is only in the leader's memory, and failures have one remedy. After an error, a lost reply, a
 * failover or a change of the leader, kw_migration_reset_progress() discards it. The phase then starts over from what
 * the nodes report. An open window has keys on both shards, so it is always completed, even after a cancellation.
 * meta/failover/handover.h describes how a failover treats the window.
 */
#include "base/args.h"
#include "meta/migration/internal.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "base/warning.h"
#include "cluster/failover/op.h"
#include "meta/failover/failover.h"
#include "meta/failover/handover.h"
#include "meta/families/mover.h"

enum { RETRY_MS = 20, AUTHORITY_WAIT_MS = 5, ALARM_GRACE_MS = 1000 };
enum { COMMAND_TIMEOUT_MS = 2500 }; /* Valkey's SETSLOT waits 2 seconds for a replica before it reports that */
enum { REPLY_MAX = 256 << 20 };     /* one reply has the code of all function libraries */
enum { STALL_GRACE_MS = 3000, STALL_MEMORY_MS = 5000 };

/* ---- connections to the two primaries */

static void on_up(void *ctx) {
    struct kw_migration *mig = ctx;
    mig->reconnected = true;
    kw_task_schedule(&mig->task, 0);
}

static struct kw_control_link *new_link(struct kw_migration *mig, const struct kw_map_node *node, bool is_for_setslot) {
    struct kw_control_link_options options = {
        .host = node->host,
        .port = node->port,
        .auth = mig->options.auth,
        .command_timeout_ms = COMMAND_TIMEOUT_MS,
        .moves_keys = true,
        .reply_max = REPLY_MAX,
        .on_up = is_for_setslot ? NULL : on_up,
        .ctx = mig,
    };
    return kw_control_link_new(mig->task.timer.loop, &options);
}

static void disconnect(struct kw_migration_peer *peer) {
    if (peer->link) kw_control_link_close(peer->link, NULL, NULL);
    peer->link = NULL;
    for (unsigned i = 0; i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++) kw_control_link_drop(&peer->setslot_connections[i]);
}

static void forget_peer(struct kw_migration_peer *peer) {
    disconnect(peer);
    peer->address[0] = '\0';
    peer->lagging_ms = 0;
    peer->id[0] = '\0';
}

static bool needs_setslot_connections(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (peer->setslot_connections[0]) return false;
    return mig->op.total >= KW_MIGRATION_SETSLOT_CONNECTIONS && kw_migration_is_valkey(mig, peer);
}

/* Connects to the current primary of the shard that the node `id` belongs to, or disconnects if that is unknown. */
static void connect_peer(struct kw_migration *mig, struct kw_migration_peer *peer, const char *id) {
    const struct kw_map *map = kw_migration_map(mig);
    int index = kw_handover_primary(map, id);
    if (index < 0) {
        forget_peer(peer);
        return;
    }

    const struct kw_map_node *primary = &map->nodes[index];
    char address[sizeof(peer->address)] = "";
    snprintf(address, sizeof(address), "%s:%u", primary->host, primary->port);
    bool has_changed = strcmp(primary->id, peer->id) != 0 || strcmp(address, peer->address) != 0;
    if (has_changed) {
        forget_peer(peer);
        memcpy(peer->address, address, sizeof(address));
        snprintf(peer->id, sizeof(peer->id), "%s", primary->id);
        peer->link = new_link(mig, primary, false);
    }

    /* A large key delays the replies, and a repair reads it from the source. */
    kw_control_link_set_limits(peer->link, COMMAND_TIMEOUT_MS + kw_migration_block_ms(mig->op.large_bytes),
                               REPLY_MAX + (size_t)mig->op.large_bytes);

    if (!needs_setslot_connections(mig, peer)) return;
    for (unsigned i = 0; i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++)
        peer->setslot_connections[i] = new_link(mig, primary, true);
}

/* Returns true if the slot map had both shards at the last evaluation. */
static bool knows_both_peers(const struct kw_migration *mig) {
    return mig->from.link && mig->to.link;
}

static bool is_up(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    const struct kw_probe *probe = kw_migration_probe(mig, peer);
    if (!probe || !probe->info_ms) return false;
    if (probe->health != KW_HEALTH_UP) return false;
    return peer->link && kw_control_link_is_up(peer->link);
}

/* ---- step completion */

/*
 * No step runs until the scripts in flight have passed their deadlines. Otherwise:
 *
 *   1. A SEND is delayed on its way to the source, and the leader starts the window over.
 *   2. BEGIN reads from the backup key that the batch is unsent.
 *   3. The SEND arrives, and moves the keys.
 *   4. ACCEPT deletes them from the target as unsent copies, and FORGET drops their values. The keys are lost.
 */
void kw_migration_reset_progress(struct kw_migration *mig) {
    uint64_t expired_ms = kw_clock_ms() + mig->expire_ms;
    uint64_t quiet_ms = MAX(expired_ms, mig->progress.quiet_ms);
    mig->progress = (struct kw_migration_progress){.quiet_ms = quiet_ms};
    mig->sending.small = (struct kw_slot_set){0};
}

void kw_migration_finish_step(struct kw_migration *mig, unsigned pause_ms) {
    KW_ASSERT(mig->busy);
    mig->busy = false;
    kw_task_schedule(&mig->task, pause_ms);
}

/* ---- records */

static void on_recorded(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_migration *mig = ctx;
    if (!code && result) code = result->code;
    if (code) kw_log(KW_LOG_VERBOSE, "migration: Cannot record a step: %s.", kw_error_text(code));
    kw_migration_finish_step(mig, code ? RETRY_MS : 0);
    kw_task_unref(&mig->task);
}

/* Submits the operation, atomically with `map` unless that is NULL. */
static bool record(struct kw_migration *mig, const struct kw_migration_op *op, const struct kw_map *map) {
    struct kw_str text = {0};
    kw_migration_op_print(&text, op);
    uint64_t expect = mig->migrator->op_version ? mig->migrator->op_version : KW_EXPECT_ABSENT;
    struct kw_meta_record put = kw_meta_record_set(KW_META_OPERATIONS, KW_MIGRATION_KEY, text.data, text.len, expect);
    bool sent = kw_task_submit(&mig->task, &put, map, kw_migration_map(mig)->version, on_recorded, mig) == 0;
    kw_str_deinit(&text);
    return sent;
}

/* Identifies the shards by their current primaries, because a former one may leave the cluster. */
static void update_peer_ids(const struct kw_migration *mig, struct kw_migration_op *op) {
    const struct kw_map *map = kw_migration_map(mig);
    for (unsigned i = 1; i < op->transfer_count; i++) {
        int target = kw_handover_primary(map, op->transfers[i].to);
        if (target >= 0) memcpy(op->transfers[i].to, map->nodes[target].id, sizeof(op->transfers[i].to));
    }

    if (op->transfer_count == 0) return;
    if (!mig->from.id[0] || !mig->to.id[0]) return;
    memcpy(op->transfers[0].from, mig->from.id, sizeof(mig->from.id));
    memcpy(op->transfers[0].to, mig->to.id, sizeof(mig->to.id));
}

/* Returns the phase in which the measured window starts, or READY if there is no window after all. */
static enum kw_migration_step first_phase(const struct kw_migration *mig, const struct kw_migration_op *next) {
    /* The window comes from a node's reply, so it may contain slots that no remaining transfer has. */
    bool transfer_has_ended = next->transfer_count < mig->op.transfer_count || next->transfer_count == 0;
    if (transfer_has_ended) return KW_MIGRATION_READY;
    if (kw_slot_set_count(&next->window) == 0) return KW_MIGRATION_READY;

    if (mig->parts.slot >= 0) return KW_MIGRATION_STAGING;
    return KW_MIGRATION_OPEN;
}

static void advance_ready(const struct kw_migration *mig, struct kw_migration_op *next) {
    if (kw_slot_set_count(&mig->skipped)) {
        kw_migration_op_skip(next, &mig->skipped, mig->why);
        kw_log(KW_LOG_NOTICE, "migration: Leaving slots on their shard: %s.", next->why);
    }

    next->window = mig->next_window;
    kw_migration_op_transition(next, first_phase(mig, next));
}

static void advance_staging(const struct kw_migration *mig, struct kw_migration_op *next) {
    if (!mig->progress.discarded && knows_both_peers(mig)) {
        kw_migration_op_transition(next, KW_MIGRATION_OPEN);
        return;
    }
    kw_migration_op_transition(next, KW_MIGRATION_READY);

    /* A slot that has filled the target is skipped, because its next copy would do so again. */
    if (mig->parts.lacks_memory) kw_migration_op_skip(next, &mig->op.window, KW_MIGRATION_NO_ROOM);
}

static void advance_open(struct kw_migration *mig, struct kw_migration_op *next) {
    bool announces_large_key = mig->progress.large_bytes > next->large_bytes;
    if (announces_large_key) {
        kw_migration_op_transition(next, KW_MIGRATION_OPEN);
        next->large_bytes = mig->progress.large_bytes;
        return;
    }
    kw_migration_window_adapt(mig);
    kw_migration_op_transition(next, KW_MIGRATION_CLAIM);
    next->keys += mig->keys;
}

/* Ends CLAIM. Returns a reference to the new slot map. */
static struct kw_map *end_window(const struct kw_migration *mig, struct kw_migration_op *next) {
    KW_ASSERT(mig->progress.settled);
    int target = kw_map_find(kw_migration_map(mig), mig->to.id);
    struct kw_map *map = kw_map_move(kw_migration_map(mig), &next->window, (unsigned)target, mig->epoch);
    kw_migration_op_finish_window(next);
    return map;
}

/* RECORD: submits the next phase. It takes effect in kw_migration_load(), once it is committed. */
static bool record_next(struct kw_migration *mig) {
    struct kw_migration_op next;
    struct kw_map *map = NULL;
    kw_migration_op_copy(&next, &mig->op);
    update_peer_ids(mig, &next);

    switch (next.step) {
    case KW_MIGRATION_READY: advance_ready(mig, &next); break;
    case KW_MIGRATION_STAGING: advance_staging(mig, &next); break;
    case KW_MIGRATION_OPEN: advance_open(mig, &next); break;
    default: map = end_window(mig, &next); break;
    }

    kw_migration_op_normalize(&next);
    bool sent = record(mig, &next, map);
    kw_map_unref(map);
    kw_migration_op_deinit(&next);
    return sent;
}

static bool finish(struct kw_migration *mig, const char *why) {
    struct kw_migration_op ended;
    kw_migration_op_copy(&ended, &mig->op);
    kw_migration_op_finish(&ended, why);
    bool sent = record(mig, &ended, NULL);
    kw_migration_op_deinit(&ended);
    return sent;
}

/* ---- running the chosen step */

/* Returns why steps are being repeated without progress, or NULL. */
static const char *stall_reason(struct kw_migration *mig) {
    /*
     * A successful step does not end a stall, because each retry has some of those. A stall ends if it has not recurred
     * for a while. In an open window, only progress ends it, because a slow node makes each retry long.
     */
    bool is_old = kw_clock_ms() - mig->stall.last_ms >= STALL_MEMORY_MS;
    if (is_old && mig->op.step != KW_MIGRATION_OPEN) mig->stall.first_ms = 0;

    if (kw_migration_stalled_ms(mig) < STALL_GRACE_MS) return NULL;
    return mig->stall.reason;
}

static bool sends_commands(enum kw_migration_action action) {
    return action != KW_MIGRATION_WAIT && action != KW_MIGRATION_RECORD && action != KW_MIGRATION_FINISH;
}

/* Without a recent confirmation of its role, the leader cannot send. Trying would restart the window, so it waits. */
static void await_authority(const struct kw_migration *mig, struct kw_migration_next *next) {
    if (!sends_commands(next->action)) return;
    if (kw_authority_is_held(kw_migration_authority(mig))) return;
    *next = (struct kw_migration_next){
        .action = KW_MIGRATION_WAIT, .wait_ms = AUTHORITY_WAIT_MS, .why = KW_MIGRATION_QUORUM_REASON};
}

/* Returns true if the next step only waits. So does a CONFIRM that is repeated without an error. */
static bool only_waits(const struct kw_migration *mig, const struct kw_migration_next *next) {
    if (next->action == KW_MIGRATION_WAIT) return true;
    if (next->action != KW_MIGRATION_CONFIRM) return false;
    return mig->step.action == KW_MIGRATION_CONFIRM && !mig->step_rejected;
}

static void update_alarm(struct kw_migration *mig, const struct kw_migration_next *next) {
    if (next->why && only_waits(mig, next)) {
        mig->alarm = next->why;
    } else {
        mig->alarm = stall_reason(mig);
    }

    const char *alarm = kw_migrator_alarm(mig->migrator);
    if (alarm) {
        kw_warning_ongoing("migration", ALARM_GRACE_MS,
                           "The slot migration is stalled: %s. Run `keyway-cli ops` for details.", alarm);
    } else {
        kw_warning_clear("migration");
    }
}

static void execute_step(struct kw_migration *mig, const struct kw_migration_next *next) {
    KW_ASSERT(!mig->busy);
    mig->step_started_us = kw_clock_us();
    update_alarm(mig, next);
    mig->step = *next;
    if (next->action == KW_MIGRATION_WAIT) {
        if (next->wait_ms) kw_task_schedule(&mig->task, next->wait_ms);
        return;
    }

    mig->busy = true;
    if (sends_commands(next->action)) {
        kw_migration_dispatch_step(mig);
        return;
    }
    bool sent = next->action == KW_MIGRATION_RECORD ? record_next(mig) : finish(mig, next->why);
    if (!sent) kw_migration_finish_step(mig, RETRY_MS);
}

/* ---- what the planner needs to know */

static bool has_transfer(const struct kw_migration *mig) {
    return mig->op.step != KW_MIGRATION_ENDED && mig->op.transfer_count > 0;
}

static bool target_owns(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_slot_set *window = &mig->op.window;
    int target = kw_map_find(map, mig->to.id);
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        if (target < 0 || map->owner[slot] != target) return false;
    }
    return true;
}

/* Returns the source. If it lost all slots in a failover that Keyway did not run, returns their current owner. */
static const char *source_of(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_migration_transfer *transfer = &mig->op.transfers[0];
    if (kw_map_owns_slots(map, kw_handover_primary(map, transfer->from))) return transfer->from;

    int owner = map->owner[kw_slot_set_next(&transfer->slots, 0)];
    if (owner < 0 || owner == kw_handover_primary(map, transfer->to)) return transfer->from;
    return map->nodes[owner].id;
}

/* Returns the probe of the current primary of the shard that the node `id` belongs to, or NULL. */
static const struct kw_probe *primary_probe(const struct kw_migration *mig, const char *id) {
    const struct kw_map *map = kw_migration_map(mig);
    int primary = kw_handover_primary(map, id);
    return primary >= 0 ? kw_failover_node_probe(mig->options.failover, map->nodes[primary].id) : NULL;
}

/* Checks all transfers, so that an operation that cannot finish is rejected before the first slot migrates. */
static bool formats_differ(const struct kw_migration *mig) {
    for (unsigned i = 0; i < mig->op.transfer_count; i++) {
        const struct kw_probe *source = primary_probe(mig, mig->op.transfers[i].from);
        const struct kw_probe *target = primary_probe(mig, mig->op.transfers[i].to);
        if (!source || !target) continue;
        if (!kw_node_info_reads_dumps(&target->info, &source->info)) return true;
    }
    return false;
}

/* Returns true if a window would wait for a replica that hangs, but does not count as down yet. */
static bool has_hung_replica(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    const struct kw_map *map = kw_migration_map(mig);
    int primary = kw_map_find(map, peer->id);
    if (primary < 0) return false;

    /* A Redis source waits only for its in-sync set. Valkey's SETSLOT waits for every connected replica. */
    if (peer == &mig->from && !kw_migration_is_valkey(mig, peer)) return false;

    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != primary) continue;
        if (node->failed) continue;
        const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, node->id);
        if (probe && probe->busy) return true;
    }
    return false;
}

/* Returns why no window may open now, or NULL. */
static const char *find_hold(struct kw_migration *mig) {
    const char *former_primary = kw_migrator_find_hold(mig->hold, kw_migration_map(mig), mig->op.transfers);
    if (kw_failover_node_products_differ(mig->options.failover, NULL))
        return "the cluster mixes Redis and Valkey. Run `keyway-cli status` for the fix";
    if (former_primary) return former_primary;

    /* Clients do not notice a wait between windows, so that is the time to wait for a hung replica. */
    if (mig->op.step != KW_MIGRATION_READY) return NULL;
    if (has_hung_replica(mig, &mig->from) || has_hung_replica(mig, &mig->to)) return KW_MIGRATION_REPLICA_REASON;
    return NULL;
}

/*
 * A Valkey target can take a slot from a Redis source before all of its keys have arrived. If a primary restarts as the
 * other product, even an open window therefore waits, as if the primaries were down.
 */
static bool has_mixed_products(const struct kw_migration *mig) {
    const struct kw_probe *source = kw_migration_probe(mig, &mig->from), *target = kw_migration_probe(mig, &mig->to);
    if (!source || !target) return false;
    return kw_node_info_products_differ(&source->info, &target->info);
}

static struct kw_migration_input build_input(struct kw_migration *mig) {
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    struct kw_migration_input input = {
        .now_ms = kw_clock_ms(),
        .op = &mig->op,
        .nodes_known = knows_both_peers(mig),
        .source_up = is_up(mig, &mig->from),
        .target_up = is_up(mig, &mig->to),
        .target_full = target && kw_migration_is_full(&target->info),
        .lacks_module = kw_failover_node_lacks_module(mig->options.failover, mig->from.id) ||
                        kw_failover_node_lacks_module(mig->options.failover, mig->to.id),
        .families_pending = kw_family_mover_record_delays_slots(kw_migration_state(mig), target),
        .failover = mig->failover,
        .target_failover = mig->failover && kw_migration_is_replaced(mig, &mig->to),
        .pause_ms = kw_pace_wait_ms(&mig->pace, kw_clock_us()),
        .progress = mig->progress,
    };
    if (!has_transfer(mig)) return input;

    input.hold = find_hold(mig);
    input.risks_claim =
        kw_failover_membership_risks_claim(mig->options.failover, mig->op.transfers[0].from, mig->op.transfers[0].to);
    input.owned = target_owns(mig);
    if (mig->op.step == KW_MIGRATION_READY) {
        input.formats_differ = formats_differ(mig);
    } else if (has_mixed_products(mig)) {
        input.source_up = input.target_up = false;
    }
    return input;
}

/* ---- the control loop */

static void evaluate(uv_timer_t *timer) {
    struct kw_migration *mig = timer->data;
    mig->sending.awaits_target = false;
    if (!mig->is_leader || mig->task.closing) return;
    if (mig->busy) return; /* the end of the step schedules another evaluation */

    /* A new connection may mean that a primary has restarted, and has lost what the earlier steps did. */
    bool has_prepared_nodes = mig->progress.begun || mig->progress.staged;
    if (mig->reconnected && has_prepared_nodes) kw_migration_reset_progress(mig);
    mig->reconnected = false;

    if (has_transfer(mig)) {
        connect_peer(mig, &mig->from, source_of(mig));
        connect_peer(mig, &mig->to, mig->op.transfers[0].to);
    } else {
        forget_peer(&mig->from);
        forget_peer(&mig->to);
    }

    struct kw_migration_input input = build_input(mig);
    struct kw_migration_next next;
    kw_migration_plan(&next, &input);
    kw_migrator_admit(mig, &next);
    await_authority(mig, &next);
    execute_step(mig, &next);
}

/* ---- committed operations */

/* Returns true if the progress is still valid, as when another source or a cancellation has changed the record. */
static bool is_same_phase(const struct kw_migration *mig, const struct kw_migration_op *before) {
    const struct kw_migration_op *op = &mig->op;
    if (before->step != op->step) return false;
    if (before->transfer_count == 0 || op->transfer_count == 0) return false;
    if (op->step != KW_MIGRATION_READY) return memcmp(&before->window, &op->window, sizeof(op->window)) == 0;

    /* In READY, the progress is the measurement of the next window. */
    if (before->paused != op->paused) return false;
    bool is_recording = mig->busy && mig->step.action == KW_MIGRATION_RECORD;
    if (is_recording) return false;
    return memcmp(&before->transfers[0].slots, &op->transfers[0].slots, sizeof(op->window)) == 0;
}

static void enter_phase(struct kw_migration *mig) {
    enum kw_migration_step phase = mig->op.step;
    mig->progress = (struct kw_migration_progress){.quiet_ms = mig->progress.quiet_ms};
    mig->phase_started_ms = kw_clock_ms();
    mig->stall = (struct kw_migration_stall){0};
    mig->alarm = NULL;
    mig->backup_key[0] = '\0';
    mig->keys = 0;
    mig->sending.has_renamed = false;
    kw_str_clear(&mig->sending.unreleased);

    /* OPEN continues the copy that STAGING has begun, and its size is reported until the window ends. */
    if (phase == KW_MIGRATION_OPEN) return;
    if (phase != KW_MIGRATION_CLAIM) mig->copied_bytes.committed = mig->copied_bytes.pending = 0;
    mig->parts = (struct kw_migration_parts){.slot = -1, .ack = mig->parts.ack};
    if (phase == KW_MIGRATION_STAGING) mig->parts.slot = (int)kw_slot_set_next(&mig->op.window, 0);
}

void kw_migration_load(struct kw_migration *mig, int transfer) {
    struct kw_migration_op before = mig->op;
    mig->op = (struct kw_migration_op){.step = KW_MIGRATION_ENDED};
    if (transfer >= 0) {
        kw_migration_op_copy(&mig->op, &mig->migrator->op);
        kw_migration_op_focus(&mig->op, (unsigned)transfer);
    }

    if (before.step == KW_MIGRATION_ENDED) kw_pace_begin(&mig->pace, kw_clock_us());
    if (mig->op.step == KW_MIGRATION_ENDED) {
        mig->timely_slots = 0;
        mig->expire_ms = KW_MIGRATION_EXPIRE_MS;
    }
    if (!is_same_phase(mig, &before)) enter_phase(mig);
    kw_migration_op_deinit(&before);
}

/* A planned failover that waits for the window's handover does not count. The two would wait for each other. */
static bool is_failover_running(const struct kw_meta_state *state) {
    struct kw_pages_table_item item;
    struct kw_failover_op op;
    if (!kw_meta_state_get(state, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item)) return false;
    if (!kw_failover_op_parse(&op, item.value, item.value_len)) return true;
    return !kw_handover_blocks_failover(state, &op);
}

/* Resets the progress when a failover starts or ends, so that the nodes are queried again. */
static void load_failover(struct kw_migration *mig) {
    bool is_running = is_failover_running(kw_migration_state(mig));
    if (is_running == mig->failover) return;

    kw_migration_reset_progress(mig);
    mig->failover = is_running;
}

static void change_role(struct kw_migration *mig, bool is_leader) {
    mig->is_leader = is_leader;

    /* This node may lead again before the replies arrive. They could then describe keys that have moved since. */
    mig->step_ok = false;
    mig->step_halted = true;
    kw_node_command_deinit(&mig->sending.expiries);
    kw_pace_begin(&mig->pace, kw_clock_us());

    /* The previous leader may have scripts in flight, and may have extended their deadlines to the limit. */
    kw_migration_reset_progress(mig);
    mig->progress.quiet_ms = kw_clock_ms() + KW_MIGRATION_EXPIRE_MAX_MS;
}

static bool has_work(const struct kw_migration *mig) {
    if (mig->op.step != KW_MIGRATION_ENDED) return true;
    return mig->from.link || mig->to.link; /* it has yet to disconnect */
}

void kw_migration_refresh(struct kw_migration *mig, bool is_leader) {
    if (is_leader != mig->is_leader) change_role(mig, is_leader);
    load_failover(mig);
    if (has_work(mig)) kw_task_schedule(&mig->task, 0);
}

/* ---- lifecycle */

static void destroy(void *owner) {
    struct kw_migration *mig = owner;
    kw_str_deinit(&mig->sending.unreleased);
    kw_str_deinit(&mig->parts.ack);
    kw_str_deinit(&mig->from.traffic);
    kw_str_deinit(&mig->to.traffic);
    for (unsigned i = 0; i < KW_MIGRATION_BATCH_SENDS; i++) kw_node_command_deinit(&mig->sending.sends[i]);
    kw_node_command_deinit(&mig->sending.expiries);
    kw_args_deinit(&mig->sending.locked);
    kw_str_deinit(&mig->sending.installed);
    kw_node_command_deinit(&mig->repairs);
    kw_migration_op_deinit(&mig->op);

    KW_ASSERT(mig->migrator->open_tasks > 0);
    mig->migrator->open_tasks--;
    if (mig->migrator->open_tasks > 0) return;
    kw_migration_op_deinit(&mig->migrator->op);
    kw_free(mig->migrator);
}

void kw_migration_init(struct kw_migration *mig, uv_loop_t *loop, struct kw_migrator *migrator,
                       const struct kw_migration_options *options) {
    mig->migrator = migrator;
    mig->options = *options;
    mig->op.step = KW_MIGRATION_ENDED;
    mig->expire_ms = KW_MIGRATION_EXPIRE_MS;
    mig->parts.slot = -1;
    mig->from.migration = mig->to.migration = mig;
    kw_task_init(&mig->task, loop, options->raft_node, evaluate, destroy, mig);
}

void kw_migration_stop(struct kw_migration *mig) {
    kw_task_close(&mig->task);
    forget_peer(&mig->from);
    forget_peer(&mig->to);
}
