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
    FENCE_MS = 100, /* for the proxies to acknowledge a fence */
};

void kw_failover_loop_finish_step(struct kw_failover *failover, bool ok) {
    KW_ASSERT(failover->busy);
    failover->busy = false;
    kw_task_schedule(&failover->task, ok ? 0 : RETRY_MS);
}

/* Looks only at primaries that may be replaced, because it parses the migration's record. */
static bool find_handover(struct kw_handover *handover, const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    bool at_risk = failover->node_states[index].health != KW_HEALTH_UP ||
                   (failover->op_version && strcmp(failover->op.from, node->id) == 0);
    return node->primary && at_risk && kw_handover_find(handover, kw_failover_state(failover), (int)index);
}

/* Redis does not demote a primary without slots, so a planned failover of one is not possible. */
static bool is_importing_first_slots(const struct kw_failover *failover, unsigned index) {
    bool planned = failover->op_version && failover->op.reason == KW_FAILOVER_PLANNED;
    if (!failover->map->nodes[index].primary || failover->node_states[index].slots > 0) return false;
    return (!planned || kw_failover_node_has_restarted(failover, index)) &&
           kw_handover_is_target(kw_failover_state(failover), (int)index);
}

/* A primary that has neither exited nor stalled may still be running writes. */
static long long behind_ms(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->left_ms || node->primary_index < 0) return -1;
    uint64_t complete_ms = kw_failover_data_age_complete_until_ms(failover, index);
    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    uint64_t until_ms = kw_clock_wall_us() / 1000;
    if (primary->health == KW_HEALTH_GONE || primary->was_busy) until_ms -= kw_clock_ms() - primary->health_ms;
    return until_ms > complete_ms ? (long long)(until_ms - complete_ms) : 0;
}

/* A primary that has restarted may still have all of its writes, so the member does not get off with fewer. */
static long long owed_offset(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->owed_offset || node->primary_index < 0) return node->owed_offset;
    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    if (primary->health != KW_HEALTH_GONE || kw_failover_node_has_restarted(failover, (unsigned)node->primary_index))
        return node->owed_offset;
    return kw_in_sync_owed_after_exit(&failover->node_states[index].watch, &primary->writes, node->owed_offset,
                                      primary->health_ms);
}

static void fill_nodes(const struct kw_failover *failover, struct kw_failover_node *nodes) {
    const struct kw_map *map = failover->map;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        const struct kw_failover_node_state *node_state = &failover->node_states[i];
        bool excused = node_state->health == KW_HEALTH_UNRESPONSIVE && kw_clock_ms() < node_state->excused_ms;
        bool has_reported = probe && probe->info.role[0] && !probe->info.loading;
        nodes[i] = (struct kw_failover_node){
            .id = map->nodes[i].id,
            .primary_index = map->nodes[i].primary_index,
            .term = map->nodes[i].term,
            .slots = node_state->slots,
            .importing = is_importing_first_slots(failover, i),
            .health = excused ? KW_HEALTH_UNKNOWN : node_state->health,
            .health_ms = node_state->health_ms,
            .busy = node_state->busy,
            .was_busy = node_state->was_busy,
            .aborted_ms = node_state->aborted_ms,
            .queried_ms = probe ? probe->queried_ms : 0,
            .info = probe && probe->info_ms ? &probe->info : NULL,
            .info_ms = probe ? probe->info_ms : 0,
            .sync = map->nodes[i].sync,
            .history = map->nodes[i].history,
            .owed_offset = owed_offset(failover, i),
            .extended_ms = node_state->watch.extended_ms ? node_state->watch.extended_ms : failover->leader_since_ms,
            .behind_ms = behind_ms(failover, i),
            .restarted = kw_failover_node_has_restarted(failover, i),
            .replaced = map->nodes[i].replaced,
            .volatile_only = has_reported && !probe->info.aof_enabled && probe->save_points < 0,
            .was_empty = has_reported && probe->info.keys == 0,
        };
        if (probe) nodes[i].recovered = probe->recovered;
        nodes[i].kept = probe && node_state->kept && strcmp(node_state->kept_run_id, probe->info.run_id) == 0;
        kw_failover_access_restrict(failover, i, &nodes[i]);
        struct kw_handover handover;
        if (find_handover(&handover, failover, i)) nodes[i].handover_target = &nodes[handover.target];
    }
}

/* Decides which restarted primaries may serve again. in_sync.c then empties their sets and starts their leases.
 */
static void review_restarts(struct kw_failover *failover, const struct kw_failover_input *world) {
    for (unsigned i = 0; i < world->count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        if (!world->nodes[i].restarted) node_state->forced = false;
        /* The new process has forgotten any commit, and would serve slots that the target may have taken. */
        struct kw_handover handover;
        bool settled = !find_handover(&handover, failover, i) || !handover.undecided ||
                       node_state->canceled_ms > node_state->health_ms;
        bool kept =
            world->nodes[i].restarted && (node_state->forced || (settled && kw_restarted_primary_may_serve(world, i)));
        if (kept && !node_state->kept) {
            kw_log(KW_LOG_WARNING,
                   "failover: Primary %s has restarted, and stays the primary. Its replicas will copy it. Any writes "
                   "that it had not saved to disk are lost.",
                   kw_failover_node_name(&failover->map->nodes[i]));
        }
        node_state->kept = kept;
        if (kept) memcpy(node_state->kept_run_id, world->nodes[i].info->run_id, sizeof(node_state->kept_run_id));
    }
}

const char *kw_failover_loop_keep_primary(struct kw_failover *failover, const char *id) {
    int index = kw_map_find(failover->map, id);
    if (index >= 0 && kw_maintenance_problem_exists(failover->maintenance, id, KW_PROBLEM_SLOTS)) {
        failover->node_states[index].accepts_empty_slots = true;
        return NULL;
    }
    if (index < 0 || !kw_failover_node_has_restarted(failover, (unsigned)index))
        return "the node is already the primary";
    if (failover->op_version && strcmp(failover->op.from, id) == 0) return "another failover is in progress";
    failover->node_states[index].forced = true;
    kw_task_schedule(&failover->task, 0);
    return NULL;
}

static void execute_step(struct kw_failover *failover, const struct kw_failover_next *next) {
    KW_ASSERT(failover->is_leader && !failover->busy);
    const struct kw_map_node *node = &failover->map->nodes[next->node];
    failover->step = *next;
    switch (next->action) {
    case KW_DO_NOTHING: break;
    case KW_DO_ALARM:
        memcpy(failover->alarm_id, node->id, sizeof(failover->alarm_id));
        kw_str_clear(&failover->alarm);
        kw_str_printf(&failover->alarm, "Failover is blocked for %s: %s", kw_failover_node_name(node), next->why);
        kw_warning_ongoing(
            "failover", ALARM_GRACE_MS,
            "Cannot fail over from %s: %s. The shard may be unavailable. Run `keyway-cli status` for details.",
            kw_failover_node_name(node), next->why);
        break;
    case KW_DO_QUERY: kw_failure_detector_query(failover->prober, node->id); break;
    case KW_DO_QUERY_REPLICAS:
        for (unsigned i = 0; i < failover->map->node_count; i++) {
            const struct kw_map_node *replica = &failover->map->nodes[i];
            if (replica->primary_index == (int)next->node && !replica->primary) {
                kw_failure_detector_query(failover->prober, replica->id);
            }
        }
        kw_task_schedule(&failover->task, POLL_WAIT_MS);
        break;
    case KW_DO_RECORD: failover->busy = kw_failover_step_record_op(failover, &next->op); break;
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
 * A fence spares the proxies' clients from writes in doubt. A slow proxy must not prolong an outage, but a planned
 * failover waits for every proxy that is alive.
 */
static void check_fence(struct kw_failover *failover, uint64_t now) {
    struct kw_failover_progress *progress = &failover->progress;
    if (!failover->op_version || progress->fenced_ms) return;
    bool acknowledged = failover->options.fenced(failover->options.ctx, failover->op_version);
    bool is_overdue = failover->op.reason != KW_FAILOVER_PLANNED && now - progress->since_ms >= FENCE_MS;
    if (acknowledged || is_overdue) progress->fenced_ms = now;
}

void kw_failover_loop_evaluate(struct kw_failover *failover) {
    if (!failover->is_leader || !failover->prober || failover->busy || failover->op_unsupported) return;
    /* The indexes would not match. kw_failover_update() is about to load the new map, and then evaluates again. */
    if (failover->map != kw_meta_state_map(kw_failover_state(failover))) return;
    struct kw_failover_next next;
    uint64_t now = kw_clock_ms();
    kw_failover_health_update(failover, now);
    struct kw_failover_node *nodes = kw_calloc(failover->map->node_count, sizeof(*nodes));
    fill_nodes(failover, nodes);
    check_fence(failover, now);
    struct kw_failover_input world = {
        .now_ms = now,
        .ended_ms = failover->ended_ms,
        .highest_epoch = failover->map->highest_epoch,
        .nodes = nodes,
        .count = failover->map->node_count,
        .durable = kw_failover_policy_weakest_durability(kw_failover_state(failover)),
        .op = failover->op_version ? &failover->op : NULL,
        .awaits_migration =
            failover->op_version && kw_handover_blocks_failover(kw_failover_state(failover), &failover->op),
        .paused = kw_failover_policy_pause_left_ms(kw_failover_state(failover)) != 0,
        .max_loss_s = failover->options.settings->failover_max_loss_s,
        .progress = failover->progress,
    };
    review_restarts(failover, &world);
    kw_failover_plan(&next, &world);
    execute_step(failover, &next);
    if (next.action != KW_DO_ALARM) {
        kw_warning_clear("failover");
        kw_str_clear(&failover->alarm);
    }
    kw_free(nodes);
}

/* The offsets were sampled at different times, so this assumes that the replicas of one history are level. */
const char *kw_failover_loop_forecast(const struct kw_failover *failover, const char *id) {
    int primary = failover ? kw_map_find(failover->map, id) : -1;
    if (primary < 0) return NULL;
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
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        struct kw_node_info *info = &infos[shard.count];
        struct kw_failover_node *node = &nodes[shard.count++];
        *node = (struct kw_failover_node){.sync = map->nodes[i].sync, .history = map->nodes[i].history};
        if (!probe || probe->health != KW_HEALTH_UP || !probe->info_ms) continue;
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

void kw_failover_loop_report_canceled_handover(struct kw_failover *failover, const char *source) {
    int index = failover && failover->map ? kw_map_find(failover->map, source) : -1;
    if (index < 0) return;
    failover->node_states[index].canceled_ms = kw_clock_ms();
    if (failover->op_version && strcmp(failover->op.from, source) == 0) failover->progress.handover_canceled = true;
    kw_task_schedule(&failover->task, 0);
}

const char *kw_failover_loop_alarm(const struct kw_failover *failover) {
    if (!failover || !failover->is_leader || failover->alarm.len == 0) return NULL;
    /* A primary that is loading its data needs only time, so the status shows its progress instead. */
    const struct kw_probe *probe = kw_failover_node_probe(failover, failover->alarm_id);
    bool is_loading = probe && probe->health == KW_HEALTH_UP && probe->info_ms && probe->info.loading;
    return is_loading ? NULL : failover->alarm.data;
}
