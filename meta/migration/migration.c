/*
 * The control loop of one source. evaluate() builds the planner's input, and execute_step() runs the chosen step: a
 * Raft record, or commands to the nodes (step.c). When all replies have arrived, the next evaluation follows.
 *
 * An error or a missing reply discards all unrecorded progress. Once the commands in flight have expired, the window
 * restarts from the state that the nodes report.
 */
#include "base/args.h"
#include "meta/migration/internal.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/random.h"
#include "base/warning.h"
#include "cluster/failover/op.h"
#include "cluster/restore.h"
#include "meta/failover/failover.h"
#include "meta/failover/handover.h"
#include "meta/families/mover.h"

enum { RETRY_MS = 20, AUTHORITY_WAIT_MS = 5, ALARM_GRACE_MS = 1000, AFFINITY_CHECK_MS = 1000 };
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

/* Fails the commands in flight, without waiting for their timeout. */
static void reconnect(struct kw_migration *mig, struct kw_migration_peer *peer) {
    int index = kw_map_find(kw_migration_map(mig), peer->id);
    if (index < 0) return;
    disconnect(peer);
    peer->link = new_link(mig, &kw_migration_map(mig)->nodes[index], false);
}

/* Connects to the current address of the primary of the shard of `node`, or disconnects if that is unknown. */
static void connect_peer(struct kw_migration *mig, struct kw_migration_peer *peer, const char *node) {
    const struct kw_map *map = kw_migration_map(mig);
    int index = node ? kw_handover_primary(map, node) : -1;
    const char *id = index >= 0 ? map->nodes[index].id : "";
    char address[sizeof(peer->address)] = "";
    if (index >= 0) snprintf(address, sizeof(address), "%s:%u", map->nodes[index].host, map->nodes[index].port);
    if (strcmp(id, peer->id) != 0 || strcmp(address, peer->address) != 0) {
        memcpy(peer->address, address, sizeof(address));
        disconnect(peer);
        peer->lagging_ms = 0;
        snprintf(peer->id, sizeof(peer->id), "%s", id);
        if (index >= 0) peer->link = new_link(mig, &map->nodes[index], false);
    }
    if (index < 0) return;
    /* A large key delays the replies, and a repair reads it from the source. */
    kw_control_link_set_limits(peer->link, COMMAND_TIMEOUT_MS + kw_migration_block_ms(mig->op.large_bytes),
                               REPLY_MAX + (size_t)mig->op.large_bytes);
    if (peer->setslot_connections[0] || kw_migration_atomic_is_chosen(mig)) return;
    if (mig->op.total < KW_MIGRATION_SETSLOT_CONNECTIONS || !kw_migration_is_valkey(mig, peer)) return;
    for (unsigned i = 0; i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++)
        peer->setslot_connections[i] = new_link(mig, &map->nodes[index], true);
}

static bool is_up(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    const struct kw_probe *probe = kw_migration_probe(mig, peer);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && peer->link && kw_control_link_is_up(peer->link);
}

/* ---- step completion */

void kw_migration_reset_progress(struct kw_migration *mig) {
    uint64_t quiet_ms = kw_clock_ms() + mig->expire_ms;
    if (quiet_ms < mig->progress.quiet_ms) quiet_ms = mig->progress.quiet_ms;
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
    if (op->transfer_count == 0 || !mig->from.id[0] || !mig->to.id[0]) return;
    memcpy(op->transfers[0].from, mig->from.id, sizeof(mig->from.id));
    memcpy(op->transfers[0].to, mig->to.id, sizeof(mig->to.id));
}

/* A slot that has filled the target is skipped, because its next copy would do so again. */
static void end_staging(const struct kw_migration *mig, struct kw_migration_op *next) {
    bool opens = !mig->progress.discarded && mig->from.link && mig->to.link;
    kw_migration_op_transition(next, opens ? KW_MIGRATION_OPEN : KW_MIGRATION_READY);
    if (!opens && mig->parts.lacks_memory) kw_migration_op_skip(next, &mig->op.window, KW_MIGRATION_NO_ROOM);
}

static bool record_next(struct kw_migration *mig) {
    struct kw_migration_op next;
    struct kw_map *map = NULL;
    int to = kw_map_find(kw_migration_map(mig), mig->to.id);
    kw_migration_op_copy(&next, &mig->op);
    update_peer_ids(mig, &next);
    switch (next.step) {
    case KW_MIGRATION_READY:
        if (kw_slot_set_count(&mig->skipped)) {
            kw_migration_op_skip(&next, &mig->skipped, mig->why);
            kw_log(KW_LOG_NOTICE, "migration: Leaving slots on their shard: %s.", next.why);
        }
        if (next.atomic && mig->fallback && !next.fallback) {
            next.fallback = mig->fallback;
            kw_log(KW_LOG_NOTICE, "migration: Keys are migrated individually, because %s.",
                   kw_migration_op_fallback_text(next.fallback));
        }
        next.window = mig->next_window;
        next.window_id = (uint32_t)kw_random_u64() | 1;
        /* The window comes from a node's reply, so it may contain slots that no remaining transfer has. */
        if (next.transfer_count < mig->op.transfer_count || next.transfer_count == 0 ||
            kw_slot_set_count(&next.window) == 0) {
            kw_migration_op_transition(&next, KW_MIGRATION_READY);
        } else if (mig->parts.slot >= 0) {
            kw_migration_op_transition(&next, KW_MIGRATION_STAGING);
        } else {
            kw_migration_op_transition(&next,
                                       kw_migration_atomic_is_chosen(mig) ? KW_MIGRATION_ATOMIC : KW_MIGRATION_OPEN);
        }
        break;
    case KW_MIGRATION_STAGING: end_staging(mig, &next); break;
    case KW_MIGRATION_OPEN:
        if (mig->progress.large_bytes > next.large_bytes) {
            kw_migration_op_transition(&next, KW_MIGRATION_OPEN);
            next.large_bytes = mig->progress.large_bytes;
            break;
        }
        kw_migration_window_adapt(mig);
        kw_migration_op_transition(&next, KW_MIGRATION_CLAIM);
        next.keys += mig->keys;
        break;
    default:
        if (next.step == KW_MIGRATION_ATOMIC && !mig->progress.settled) {
            kw_migration_op_transition(&next, KW_MIGRATION_READY);
            break;
        }
        map = kw_map_move(kw_migration_map(mig), &next.window, (unsigned)to, mig->epoch);
        kw_migration_op_finish_window(&next, next.step == KW_MIGRATION_ATOMIC ? mig->window_keys : 0);
        break;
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

/* ---- planning */

/* Returns why steps are being repeated without progress, or NULL. A retry passes through steps that succeed. */
static const char *stall_reason(struct kw_migration *mig) {
    struct kw_migration_stall *stall = &mig->stall;
    /* In an open window, only progress ends a stall, because a slow node makes each retry long. */
    if (mig->op.step != KW_MIGRATION_OPEN && kw_clock_ms() - stall->last_ms >= STALL_MEMORY_MS) stall->first_ms = 0;
    return stall->first_ms && stall->last_ms - stall->first_ms >= STALL_GRACE_MS ? stall->reason : NULL;
}

/* A refused command would restart the window, so a step that goes to the nodes waits instead. */
static void await_authority(const struct kw_migration *mig, struct kw_migration_next *next) {
    enum kw_migration_action action = next->action;
    bool uses_nodes = action != KW_MIGRATION_WAIT && action != KW_MIGRATION_RECORD && action != KW_MIGRATION_FINISH;
    if (uses_nodes && !kw_authority_is_held(kw_migration_authority(mig)))
        *next = (struct kw_migration_next){
            .action = KW_MIGRATION_WAIT, .wait_ms = AUTHORITY_WAIT_MS, .why = KW_MIGRATION_QUORUM_REASON};
}

static void execute_step(struct kw_migration *mig, const struct kw_migration_next *next) {
    bool waits = next->action == KW_MIGRATION_WAIT || (next->action == KW_MIGRATION_CONFIRM &&
                                                       mig->step.action == KW_MIGRATION_CONFIRM && !mig->step_rejected);
    mig->step = *next;
    mig->step_started_us = kw_clock_us();
    mig->alarm = waits && next->why ? next->why : stall_reason(mig);
    const char *alarm = kw_migrator_alarm(mig->migrator);
    if (alarm) {
        kw_warning_ongoing("migration", ALARM_GRACE_MS,
                           "The slot migration is stalled: %s. Run `keyway-cli ops` for details.", alarm);
    } else {
        kw_warning_clear("migration");
    }
    if (next->action == KW_MIGRATION_WAIT) {
        if (next->wait_ms) kw_task_schedule(&mig->task, next->wait_ms);
        return;
    }
    mig->busy = true;
    if (next->action == KW_MIGRATION_RECORD || next->action == KW_MIGRATION_FINISH) {
        bool sent = next->action == KW_MIGRATION_RECORD ? record_next(mig) : finish(mig, next->why);
        if (!sent) kw_migration_finish_step(mig, RETRY_MS);
    } else {
        kw_migration_step_run(mig);
    }
}

static bool target_owns(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    int target = kw_map_find(map, mig->to.id);
    unsigned slot = kw_slot_set_next(&mig->op.window, 0);
    while (slot < KW_SLOT_COUNT && target >= 0 && map->owner[slot] == target) {
        slot = kw_slot_set_next(&mig->op.window, slot + 1);
    }
    return slot == KW_SLOT_COUNT;
}

/* Returns the source. If it lost all slots in a failover that Keyway did not run, returns their current owner. */
static const char *source_of(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_migration_transfer *transfer = &mig->op.transfers[0];
    int source = kw_handover_primary(map, transfer->from), now = map->owner[kw_slot_set_next(&transfer->slots, 0)];
    bool gone = !kw_map_owns_slots(map, source) && now >= 0 && now != kw_handover_primary(map, transfer->to);
    return gone ? map->nodes[now].id : transfer->from;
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
        if (source && target && !kw_node_info_reads_dumps(&target->info, &source->info)) return true;
    }
    return false;
}

/* Returns true if a window would wait for a replica that hangs, but does not count as down yet. */
static bool has_hung_replica(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    const struct kw_map *map = kw_migration_map(mig);
    int primary = kw_map_find(map, peer->id);
    if (primary < 0 || (peer == &mig->from && !kw_migration_is_valkey(mig, peer))) return false;
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != primary || node->failed) continue;
        const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, node->id);
        if (probe && probe->busy) return true;
    }
    return false;
}

/* A restore sends each key to the primary that owned its slot at the start. */
static bool may_start_automatic(const struct kw_migration *mig) {
    bool is_restoring = kw_meta_state_version(kw_migration_state(mig), KW_META_FAMILIES, KW_RESTORE_KEY) != 0;
    return !mig->failover && !is_restoring && !kw_family_mover_record_delays_slots(kw_migration_state(mig), NULL);
}

/* Submits the moved slots, atomically with the migration that moves more of them, unless `op` is NULL. */
static bool record_affinity(struct kw_migration *mig, const struct kw_migration_op *op) {
    const struct kw_migrator *migrator = mig->migrator;
    struct kw_str slots = {0}, text = {0}, both = {0};
    kw_affinity_encode(&migrator->affinity, &slots);
    struct kw_meta_record change = kw_meta_record_set(KW_META_CLUSTER, KW_AFFINITY_KEY, slots.len ? slots.data : "",
                                                      slots.len, migrator->affinity_version);
    if (op) {
        kw_migration_op_print(&text, op);
        struct kw_meta_record start =
            kw_meta_record_set(KW_META_OPERATIONS, KW_MIGRATION_KEY, text.data, text.len, migrator->op_version);
        kw_meta_record_encode(&both, &change);
        kw_meta_record_encode(&both, &start);
        change = (struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = both.data, .value_len = both.len};
    }
    bool sent = kw_task_submit(&mig->task, &change, NULL, 0, on_recorded, mig) == 0;
    kw_str_deinit(&slots);
    kw_str_deinit(&text);
    kw_str_deinit(&both);
    return sent;
}

/* Starts an affinity migration while idle, after a delay that lets clients read the previous result. */
static void plan_affinity(struct kw_migration *mig) {
    struct kw_migration_op op = {0};
    uint64_t now_ms = kw_clock_ms(), ttl_ms = (uint64_t)mig->options.settings->affinity_ttl_s * 1000;
    struct kw_arg recorded = kw_meta_state_value(kw_migration_state(mig), KW_META_CLUSTER, KW_AFFINITY_KEY);
    if (mig->migrator->affinity.count == 0 && recorded.len == 0) return;
    kw_task_schedule(&mig->task, AFFINITY_CHECK_MS);
    if (now_ms - mig->phase_started_ms < AFFINITY_CHECK_MS || !may_start_automatic(mig)) return;
    if (kw_affinity_plan(&mig->migrator->affinity, kw_migration_map(mig), ttl_ms, now_ms, &op) &&
        !kw_migrator_find_hold(mig->hold, kw_migration_map(mig), op.transfers)) {
        kw_log(KW_LOG_NOTICE, "migration: Colocating slots that are often used together, or separating those that no "
                              "longer are ('move-together-for').");
        KW_ASSERT(!mig->busy && op.transfer_count > 0);
        mig->busy = record_affinity(mig, &op);
    } else if (!kw_affinity_matches(&mig->migrator->affinity, recorded)) {
        mig->busy = record_affinity(mig, NULL);
    }
    kw_migration_op_deinit(&op);
}

/*
 * A Valkey target can take a slot from a Redis source before all of its keys have arrived. If a primary restarts as the
 * other product, even an open window therefore waits.
 */
static bool has_mixed_peers(const struct kw_migration *mig) {
    const struct kw_probe *source = kw_migration_probe(mig, &mig->from), *target = kw_migration_probe(mig, &mig->to);
    return source && target && kw_node_info_products_differ(&source->info, &target->info);
}

static void evaluate(uv_timer_t *timer) {
    struct kw_migration *mig = timer->data;
    mig->sending.awaits_target = false;
    if (!mig->is_leader || mig->busy || mig->task.closing) return;
    const struct kw_migration_op *op = &mig->op;
    bool runs = op->step != KW_MIGRATION_ENDED && op->transfer_count > 0;
    struct kw_migration_next next;
    if (mig->reconnected && (mig->progress.begun || mig->progress.staged)) kw_migration_reset_progress(mig);
    mig->reconnected = false;
    connect_peer(mig, &mig->from, runs ? source_of(mig) : NULL);
    connect_peer(mig, &mig->to, runs ? op->transfers[0].to : NULL);
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    struct kw_migration_input world = {
        .now_ms = kw_clock_ms(),
        .op = op,
        .nodes_known = mig->from.link && mig->to.link,
        .source_up = is_up(mig, &mig->from),
        .target_up = is_up(mig, &mig->to),
        .target_full = target && kw_migration_is_full(&target->info),
        .target_lacks_module = kw_failover_node_lacks_module(mig->options.failover, mig->to.id),
        .families_pending = kw_family_mover_record_delays_slots(kw_migration_state(mig), target),
        .formats_differ = runs && op->step == KW_MIGRATION_READY && formats_differ(mig),
        .hold = runs ? kw_migrator_find_hold(mig->hold, kw_migration_map(mig), op->transfers) : NULL,
        .owned = runs && target_owns(mig),
        .failover = mig->failover,
        .target_failover = mig->failover && kw_migration_is_replaced(mig, &mig->to),
        .pause_ms = kw_pace_wait_ms(&mig->pace, kw_clock_us()),
        .progress = mig->progress,
    };
    /* Clients do not notice a wait between windows. */
    if (!world.hold && op->step == KW_MIGRATION_READY &&
        (has_hung_replica(mig, &mig->from) || has_hung_replica(mig, &mig->to)))
        world.hold = KW_MIGRATION_REPLICA_REASON;
    if (runs && kw_failover_node_products_differ(mig->options.failover, NULL))
        world.hold = "the cluster mixes Redis and Valkey. Run `keyway-cli status` for the fix";
    if (op->step != KW_MIGRATION_READY && has_mixed_peers(mig)) world.source_up = world.target_up = false;
    kw_migration_plan(&next, &world);
    kw_migrator_admit(mig, &next);
    await_authority(mig, &next);
    execute_step(mig, &next);
    const struct kw_migrator *migrator = mig->migrator;
    if (mig == migrator->sources && migrator->op.step == KW_MIGRATION_ENDED) plan_affinity(mig);
}

/* ---- committed operations */

/* Returns true if only another source, or a cancellation, has changed the record. */
static bool is_unaffected(const struct kw_migration *mig, const struct kw_migration_op *before) {
    const struct kw_migration_op *op = &mig->op;
    if (before->step != op->step || before->transfer_count == 0 || op->transfer_count == 0) return false;
    if (op->step != KW_MIGRATION_READY) return memcmp(&before->window, &op->window, sizeof(op->window)) == 0;
    return before->paused == op->paused && !(mig->busy && mig->step.action == KW_MIGRATION_RECORD) &&
           memcmp(&before->transfers[0].slots, &op->transfers[0].slots, sizeof(op->window)) == 0;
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
        mig->atomic_state.failures = 0;
        mig->timely_slots = 0;
        mig->expire_ms = KW_MIGRATION_EXPIRE_MS;
    }
    if (!is_unaffected(mig, &before)) {
        mig->progress = (struct kw_migration_progress){.quiet_ms = mig->progress.quiet_ms};
        mig->phase_started_ms = kw_clock_ms();
        mig->stall = (struct kw_migration_stall){0};
        mig->atomic_state.window = (struct kw_migration_atomic_window){0};
        mig->alarm = NULL;
        mig->spare[0] = '\0';
        mig->keys = 0;
        mig->sending.has_renamed = false;
        if (mig->op.step != KW_MIGRATION_OPEN && mig->op.step != KW_MIGRATION_CLAIM)
            mig->copied_bytes.committed = mig->copied_bytes.pending = 0;
        if (mig->op.step != KW_MIGRATION_OPEN) mig->parts = (struct kw_migration_parts){-1, .ack = mig->parts.ack};
        if (mig->op.step == KW_MIGRATION_STAGING) mig->parts.slot = (int)kw_slot_set_next(&mig->op.window, 0);
        kw_str_clear(&mig->sending.unreleased);
    }
    kw_migration_op_deinit(&before);
}

/* Resets the progress when a failover starts or ends, so that the nodes are queried again. */
static void load_failover(struct kw_migration *mig) {
    const struct kw_meta_state *state = kw_migration_state(mig);
    struct kw_pages_table_item item;
    struct kw_failover_op op;
    bool exists = kw_meta_state_get(state, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item);
    if (exists && kw_failover_op_parse(&op, item.value, item.value_len))
        exists = !kw_handover_blocks_failover(state, &op);
    if (exists != mig->failover) kw_migration_reset_progress(mig);
    if (exists && !mig->failover && kw_migration_atomic_on_failover(mig)) reconnect(mig, &mig->from);
    mig->failover = exists;
}

void kw_migration_refresh(struct kw_migration *mig, bool is_leader) {
    if (is_leader != mig->is_leader) {
        mig->is_leader = is_leader;
        /* This node may lead again before the replies arrive. They could then describe keys that have moved since. */
        mig->step_ok = false;
        mig->step_halted = true;
        kw_node_command_deinit(&mig->sending.expiries);
        kw_args_deinit(&mig->atomic_state.libraries);
        kw_pace_begin(&mig->pace, kw_clock_us());
        kw_migration_reset_progress(mig); /* the previous leader may have commands in flight */
        mig->progress.quiet_ms = kw_clock_ms() + KW_MIGRATION_EXPIRE_MAX_MS;
    }
    load_failover(mig);
    /* The others have nothing to do without a transfer, except to disconnect. */
    if (mig == mig->migrator->sources || mig->op.step != KW_MIGRATION_ENDED || mig->from.link || mig->to.link)
        kw_task_schedule(&mig->task, 0);
}

/* ---- lifecycle */

static void destroy(void *owner) {
    struct kw_migration *mig = owner;
    kw_str_deinit(&mig->sending.unreleased);
    kw_str_deinit(&mig->parts.ack);
    kw_str_deinit(&mig->from.traffic);
    kw_str_deinit(&mig->to.traffic);
    for (unsigned i = 0; i < KW_MIGRATION_BATCH_PARTS; i++) kw_node_command_deinit(&mig->sending.parts[i]);
    kw_node_command_deinit(&mig->sending.expiries);
    kw_args_deinit(&mig->sending.locked);
    kw_str_deinit(&mig->sending.installed);
    kw_node_command_deinit(&mig->repairs);
    kw_args_deinit(&mig->atomic_state.libraries);
    kw_args_deinit(&mig->atomic_state.latest);
    kw_migration_op_deinit(&mig->op);
    KW_ASSERT(mig->migrator->open_tasks > 0);
    if (--mig->migrator->open_tasks > 0) return;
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
    connect_peer(mig, &mig->from, NULL);
    connect_peer(mig, &mig->to, NULL);
}
