/*
 * The failover control loop. Probe results and follower votes trigger kw_failover_loop_evaluate(), which builds the
 * planner's input, and execute_step() runs the step that the planner chooses. Its reply triggers the next evaluation.
 * Only one step runs at a time, but polls of the nodes do not block other steps.
 *
 * A reply may never arrive if the connection or the leadership is lost. The next evaluation then starts again from the
 * committed state and the state that the nodes report.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/warning.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/witness.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/failover/policy.h"
#include "meta/history/state/history.h"

enum {
    POLL_WAIT_MS = 100,
    RETRY_MS = 20,
    ALARM_GRACE_MS = 300,
    FENCE_ACK_MS = 100, /* for the proxies to acknowledge a fence */
};

void kw_failover_loop_finish_step(struct kw_failover *failover, bool ok) {
    KW_ASSERT(failover->busy);
    failover->busy = false;
    kw_task_schedule(&failover->task, ok ? 0 : RETRY_MS);
}

/* ---- the planner's input */

/* Looks only at primaries that may be replaced, because it parses the migration's record. */
static bool find_handover(struct kw_handover *handover, const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->primary) return false;

    bool is_at_risk =
        failover->node_states[index].health != KW_HEALTH_UP || kw_failover_is_replacing(failover, node->id);
    if (!is_at_risk) return false;
    return kw_handover_find(handover, kw_failover_state(failover), (int)index);
}

/* Returns true if a primary needs a failover although it owns no slots, because keys are being migrated to it. */
static bool is_importing_first_slots(const struct kw_failover *failover, unsigned index) {
    if (!failover->map->nodes[index].primary) return false;
    if (failover->node_states[index].slots > 0) return false;

    /* Redis does not demote a primary without slots, so a planned failover of one is not possible. */
    bool is_planned = kw_failover_has_reason(failover, KW_FAILOVER_PLANNED);
    if (is_planned && !kw_failover_node_has_restarted(failover, index)) return false;
    return kw_handover_is_target(kw_failover_state(failover), (int)index);
}

/* Returns how many milliseconds of writes the promotion of a lagging replica would lose, or -1 if that is unknown. */
static long long behind_ms(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->left_ms || node->primary_index < 0) return -1;
    uint64_t complete_ms = kw_failover_data_age_complete_until_ms(failover, index);

    /* A primary that has neither exited nor stalled may only be cut off, and still be running writes. */
    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    bool has_stopped = primary->health == KW_HEALTH_GONE || primary->was_busy;
    uint64_t last_write_ms = kw_clock_wall_us() / 1000;
    if (has_stopped) last_write_ms -= kw_clock_ms() - primary->health_ms;

    if (last_write_ms <= complete_ms) return 0;
    return (long long)(last_write_ms - complete_ms);
}

/*
 * Returns the first offset that a lagging member may lack at its promotion. The offset in the map allows for a primary
 * that serves until its lease ends, so a lower one can be enough if the primary has exited before that.
 */
static long long owed_offset(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->owed_offset || node->primary_index < 0) return node->owed_offset;

    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    if (primary->health != KW_HEALTH_GONE) return node->owed_offset;

    /* A primary that has restarted may still have all of its writes, so there is no reason to accept fewer. */
    if (kw_failover_node_has_restarted(failover, (unsigned)node->primary_index)) return node->owed_offset;
    return kw_in_sync_owed_after_exit(&failover->node_states[index].watch, &primary->writes, node->owed_offset,
                                      primary->health_ms);
}

/* A primary that is blocked by the migration of a large key has not failed (health.c). */
static enum kw_health health_for_planner(const struct kw_failover_node_state *node_state) {
    bool is_excused = node_state->health == KW_HEALTH_UNRESPONSIVE && kw_clock_ms() < node_state->excused_ms;
    if (is_excused) return KW_HEALTH_UNKNOWN;
    return node_state->health;
}

/* The previous leader may have extended a lease at any time until this one was elected. */
static uint64_t last_extension_ms(const struct kw_failover *failover, const struct kw_failover_node_state *member) {
    if (member->watch.extended_ms) return member->watch.extended_ms;
    return failover->leader_since_ms;
}

static void fill_from_probe(struct kw_failover_node *node, const struct kw_probe *probe,
                            const struct kw_failover_node_state *node_state, const struct kw_write_history *writes) {
    node->queried_ms = probe->queried_ms;
    node->info_ms = probe->info_ms;
    if (probe->info_ms) node->info = &probe->info;
    node->recovered = probe->recovered;

    /* The decision to keep a restarted primary does not cover a second restart, which may have lost more data. */
    node->kept = node_state->kept && strcmp(node_state->kept_run_id, probe->info.run_id) == 0;

    /* The last report counts here even if that process has exited. */
    bool has_reported = probe->info.role[0] && !probe->info.loading;
    if (!has_reported) return;
    node->volatile_only = !probe->info.aof_enabled && probe->save_points < 0;

    /* A healthy replica reports only once per second, so it may have received its first keys since. */
    node->was_empty = probe->info.keys == 0 && !(writes && kw_write_history_is_ahead_of(writes, &probe->info));
}

static void fill_nodes(const struct kw_failover *failover, struct kw_failover_node *nodes) {
    const struct kw_map *map = failover->map;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_failover_node_state *node_state = &failover->node_states[i];
        nodes[i] = (struct kw_failover_node){
            .id = map->nodes[i].id,
            .primary_index = map->nodes[i].primary_index,
            .term = map->nodes[i].term,
            .slots = node_state->slots,
            .importing = is_importing_first_slots(failover, i),
            .health = health_for_planner(node_state),
            .health_ms = node_state->health_ms,
            .busy = node_state->busy,
            .was_busy = node_state->was_busy,
            .aborted_ms = node_state->aborted_ms,
            .saves = node_state->saves,
            .sync = map->nodes[i].sync,
            .history = map->nodes[i].history,
            .owed_offset = owed_offset(failover, i),
            .extended_ms = last_extension_ms(failover, node_state),
            .behind_ms = behind_ms(failover, i),
            .restarted = kw_failover_node_has_restarted(failover, i),
            .replaced = map->nodes[i].replaced,
        };

        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        int primary = map->nodes[i].primary_index;
        const struct kw_write_history *writes = primary < 0 ? NULL : &failover->node_states[primary].writes;
        if (probe) fill_from_probe(&nodes[i], probe, node_state, writes);
        kw_failover_access_restrict(failover, i, &nodes[i]);

        struct kw_handover handover;
        if (find_handover(&handover, failover, i)) nodes[i].handover_target = &nodes[handover.target];
    }
}

/* ---- restarted primaries */

/*
 * A restarted primary waits while the record has an atomic window of Keyway 0.2:
 *
 *   1. The source lets the target take the slots, and crashes before the map shows that.
 *   2. Its new process has forgotten the migration, and believes that it still owns the slots.
 *   3. If it served, both shards would acknowledge writes to those slots, and one of them would later delete its keys.
 */
static bool awaits_handover(const struct kw_failover *failover, unsigned index) {
    struct kw_handover handover;
    return find_handover(&handover, failover, index) && handover.undecided;
}

static bool may_keep(const struct kw_failover *failover, const struct kw_failover_input *world, unsigned index) {
    if (!world->nodes[index].restarted) return false;
    if (failover->node_states[index].forced) return true;
    if (awaits_handover(failover, index)) return false;
    return kw_restarted_primary_may_serve(world, index);
}

/* Decides which restarted primaries may serve again. in_sync.c then empties their sets, and lease.c sends a grant. */
static void review_restarts(struct kw_failover *failover, const struct kw_failover_input *world) {
    for (unsigned i = 0; i < world->count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        if (!world->nodes[i].restarted) node_state->forced = false;

        bool was_kept = node_state->kept;
        node_state->kept = may_keep(failover, world, i);
        if (!node_state->kept) continue;

        KW_ASSERT(world->nodes[i].info); /* it has revealed the restart */
        memcpy(node_state->kept_run_id, world->nodes[i].info->run_id, sizeof(node_state->kept_run_id));
        if (was_kept) continue;
        kw_log(KW_LOG_WARNING,
               "failover: Primary %s has restarted, and stays the primary. Its replicas will copy it. Any writes "
               "that it had not saved to disk are lost.",
               kw_failover_node_name(&failover->map->nodes[i]));
    }
}

const char *kw_failover_loop_keep_primary(struct kw_failover *failover, const char *id) {
    static const char nothing_to_do[] = "the node is already the primary";
    int index = kw_map_find(failover->map, id);
    if (index < 0) return nothing_to_do;

    /* The same request lets a primary take back slots whose keys it has lost (claims.c). */
    if (kw_maintenance_problem_exists(failover->maintenance, id, KW_PROBLEM_SLOTS)) {
        failover->node_states[index].accepts_empty_slots = true;
        return NULL;
    }

    if (!kw_failover_node_has_restarted(failover, (unsigned)index)) return nothing_to_do;
    if (kw_failover_is_replacing(failover, id)) return "another failover is in progress";
    failover->node_states[index].forced = true;
    kw_task_schedule(&failover->task, 0);
    return NULL;
}

/* ---- the loop */

static void raise_alarm(struct kw_failover *failover, const struct kw_map_node *node, const char *why) {
    memcpy(failover->alarm_id, node->id, sizeof(failover->alarm_id));
    kw_str_clear(&failover->alarm);
    kw_str_printf(&failover->alarm, "Failover is blocked for %s: %s", kw_failover_node_name(node), why);
    kw_warning_ongoing(
        "failover", ALARM_GRACE_MS,
        "Cannot fail over from %s: %s. The shard may be unavailable. Run `keyway-cli status` for details.",
        kw_failover_node_name(node), why);
}

static void query_replicas(struct kw_failover *failover, unsigned primary) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (node->primary_index == (int)primary && !node->primary)
            kw_failure_detector_query(failover->prober, node->id);
    }
    kw_task_schedule(&failover->task, POLL_WAIT_MS);
}

static void execute_step(struct kw_failover *failover, const struct kw_failover_next *next) {
    KW_ASSERT(failover->is_leader);
    KW_ASSERT(!failover->busy);
    const struct kw_map_node *node = &failover->map->nodes[next->node];
    failover->step = *next;

    switch (next->action) {
    case KW_DO_NOTHING: break;
    case KW_DO_ALARM: raise_alarm(failover, node, next->why); break;
    case KW_DO_QUERY: kw_failure_detector_query(failover->prober, node->id); break;
    case KW_DO_QUERY_REPLICAS: query_replicas(failover, next->node); break;
    case KW_DO_RECORD:
        if (next->is_for_disk) kw_failover_disk_report(failover, next->node);
        failover->busy = kw_failover_step_record_op(failover, &next->op);
        break;
    case KW_DO_FINISH: failover->busy = kw_failover_step_commit_promotion(failover, next->node); break;
    case KW_DO_ACCEPT_ORDER: failover->busy = kw_failover_step_accept_order(failover, next); break;
    case KW_DO_CANCEL:
        failover->cancel_reason = next->why;
        failover->busy = kw_failover_step_record_op(failover, NULL);
        break;
    case KW_DO_TAKEOVER: failover->busy = kw_failover_step_promote(failover); break;
    case KW_DO_RESUME:
    case KW_DO_PAUSE:
    case KW_DO_REVOKE:
    case KW_DO_VIEW:
    case KW_DO_BUMP: failover->busy = kw_failover_step_send(failover, node->id, next->action); break;
    }

    if (next->wait_ms) kw_task_schedule(&failover->task, next->wait_ms);
}

/*
 * Notes when the proxies have stopped sending to the old primary. That only spares their clients from writes in doubt,
 * because it is the lease that stops the primary. An unplanned failover therefore does not let a slow proxy prolong the
 * outage. A planned one waits for every proxy that is alive.
 */
static void check_fence(struct kw_failover *failover, uint64_t now) {
    struct kw_failover_progress *progress = &failover->progress;
    if (!failover->op_version || progress->fenced_ms) return;
    bool acknowledged = failover->options.fenced(failover->options.ctx, failover->op_version);
    bool is_overdue = failover->op.reason != KW_FAILOVER_PLANNED && now - progress->since_ms >= FENCE_ACK_MS;
    if (acknowledged || is_overdue) progress->fenced_ms = now;
}

static bool may_plan(const struct kw_failover *failover) {
    if (!failover->is_leader) return false;
    if (!failover->prober) return false; /* no cluster is attached */
    if (failover->busy) return false;
    if (failover->op_unsupported) return false;

    /* The indexes of a newer map would not match. kw_failover_update() is about to load it, and evaluates again. */
    return failover->map == kw_meta_state_map(kw_failover_state(failover));
}

void kw_failover_loop_evaluate(struct kw_failover *failover) {
    if (!may_plan(failover)) return;

    uint64_t now = kw_clock_ms();
    kw_failover_health_update(failover, now);
    struct kw_failover_node *nodes = kw_calloc(failover->map->node_count, sizeof(*nodes));
    fill_nodes(failover, nodes);
    check_fence(failover, now);

    const struct kw_meta_state *state = kw_failover_state(failover);
    const struct kw_failover_op *op = kw_failover_running_op(failover);
    struct kw_failover_input world = {
        .now_ms = now,
        .ended_ms = failover->ended_ms,
        .highest_epoch = failover->map->highest_epoch,
        .nodes = nodes,
        .count = failover->map->node_count,
        .durable = kw_failover_policy_weakest_durability(state),
        .op = op,
        .awaits_migration = op && kw_handover_blocks_failover(state, op),
        .paused = kw_failover_policy_pause_left_ms(state) != 0,
        .max_loss_s = kw_failover_policy_max_loss_s(state, failover->options.settings->failover_max_loss_s),
        .progress = failover->progress,
    };
    review_restarts(failover, &world);

    struct kw_failover_next next;
    kw_failover_plan(&next, &world);
    execute_step(failover, &next);
    if (next.action != KW_DO_ALARM) {
        kw_warning_clear("failover");
        kw_str_clear(&failover->alarm);
    }
    kw_free(nodes);
}

/* ---- for other features */

/* The offsets were sampled at different times, so this assumes that the replicas of one history are level. */
const char *kw_failover_loop_forecast(const struct kw_failover *failover, const char *id) {
    int primary = kw_failover_node_index(failover, id);
    if (primary < 0) return NULL;

    /* The planner's input has only this shard, with the primary at index 0. */
    const struct kw_map *map = failover->map;
    unsigned capacity = 1;
    for (unsigned i = 0; i < map->node_count; i++) capacity += map->nodes[i].primary_index == primary;
    struct kw_failover_node *nodes = kw_calloc(capacity, sizeof(*nodes));
    struct kw_node_info *infos = kw_calloc(capacity, sizeof(*infos));
    struct kw_failover_input shard = {
        .nodes = nodes, .count = 1, .durable = kw_failover_policy_weakest_durability(kw_failover_state(failover))};
    nodes[0].term = map->nodes[primary].term;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != primary || (int)i == primary) continue;
        const struct kw_probe *probe = kw_failover_node_up_probe(failover, (int)i);
        struct kw_node_info *info = &infos[shard.count];
        struct kw_failover_node *node = &nodes[shard.count++];
        *node = (struct kw_failover_node){.sync = map->nodes[i].sync, .history = map->nodes[i].history};
        if (!probe) continue;

        *info = probe->info;
        info->offset = 0;
        node->info = info;
        node->health = KW_HEALTH_UP;
        node->needs_module = true;
    }
    const char *why = kw_failover_plan_check_replicas(&shard, 0);
    kw_free(infos);
    kw_free(nodes);
    return why;
}

const char *kw_failover_loop_alarm(const struct kw_failover *failover) {
    if (!kw_failover_is_leader(failover)) return NULL;
    if (failover->alarm.len == 0) return NULL;

    /* A primary that is loading its data needs only time, so the status shows its progress instead. */
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, kw_map_find(failover->map, failover->alarm_id));
    if (probe && probe->info.loading) return NULL;
    return failover->alarm.data;
}
