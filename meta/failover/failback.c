/*
 * Failback keeps the primaries spread over hosts and zones. Once the cluster has been healthy and idle for an interval,
 * the leader requests the planned failover that cluster/failover/placement.h chooses. That failover restarts the
 * interval, as a new leader does. The event history tells which failovers an operator started, so a new leader respects
 * them too.
 */
#include "meta/failover/failback.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/failover/disk_failure.h"
#include "cluster/failover/placement.h"
#include "cluster/keyspace/families.h"
#include "cluster/restore.h"
#include "meta/failover/internal.h"
#include "meta/failover/policy.h"
#include "meta/history/state/history.h"
#include "meta/state/drained_hosts.h"
#include "meta/state/operations.h"

enum { REQUEST_MS = 1000 }; /* longest time between the event of a cause and the event of its failover */

/* Failback is held for this long after an operator's failover, or an aborted planned one. */
enum { HOLD_INTERVALS = 60, HOLD_MAX_S = 3600 };

/* ---- when */

/* Returns the index of the node's primary, or -1 if it is not in a shard with slots. */
static int shard_of(const struct kw_failover *failover, unsigned index) {
    int primary = failover->map->nodes[index].primary_index;
    if (primary < 0 || !failover->node_states[primary].slots) return -1;
    return primary;
}

/* Returns true if the node is healthy, and is doing nothing that a failover would interrupt. */
static bool is_node_idle(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, (int)index);
    if (!probe || node->failed) return false;
    if (probe->info.followers > probe->info.log_followers) return false; /* a backup or an export */
    if (probe->info.aof_stale) return false;
    if (kw_failover_access_is_unavailable(failover, node->id)) return false;
    return node->primary || node->sync == KW_SYNC_IN;
}

/* Returns true if no shard is degraded, and no failover, migration, backup, restore or failover pause is active. */
static bool is_idle(const struct kw_failover *failover) {
    const struct kw_meta_state *state = kw_failover_state(failover);
    if (failover->op_version) return false;
    if (kw_operations_is_migrating(state)) return false;
    if (kw_failover_policy_pause_left_ms(state) != 0) return false;
    if (kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE)) return false;
    if (kw_meta_state_version(state, KW_META_FAMILIES, KW_RESTORE_KEY)) return false;

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (shard_of(failover, i) >= 0 && !is_node_idle(failover, i)) return false;
    }
    return true;
}

static bool is_automatic(const struct kw_meta_state *state, const struct kw_event *event) {
    struct kw_event before;
    if (!kw_history_get(state, event->position - 1, &before)) return false;
    bool is_cause = before.type == KW_EVENT_FAILBACK || before.type == KW_EVENT_DISK_FAILED;
    return is_cause && event->time_ms <= before.time_ms + REQUEST_MS;
}

static bool starts_hold(const struct kw_meta_state *state, const struct kw_event *event) {
    bool requested = event->numbers[0] == KW_FAILOVER_PLANNED || event->numbers[0] == KW_FAILOVER_FORCED;
    /* A drain needs no hold, because its record keeps failback away for exactly as long as necessary. */
    if (event->numbers[1] != KW_DRAINED_BY_NONE) requested = false;
    switch (event->type) {
    case KW_EVENT_FAILOVER_STARTED: return requested && !is_automatic(state, event);
    case KW_EVENT_FAILOVER_COMPLETED: return event->numbers[0] == KW_FAILOVER_EXTERNAL;
    case KW_EVENT_FAILOVER_ABORTED: return requested; /* each attempt pauses writes */
    default: return false;
    }
}

/* The hold covers all shards, because a host that an operator has emptied must not get another shard's primary. */
static bool is_held(const struct kw_meta_state *state, uint64_t hold_ms) {
    struct kw_event event;
    uint64_t now_ms = kw_clock_wall_us() / 1000;
    for (uint64_t at = kw_history_last_position(state); kw_history_get(state, at, &event); at--) {
        if (event.time_ms + hold_ms <= now_ms) break;
        if (starts_hold(state, &event)) return true;
    }
    return false;
}

/* ---- where */

static bool denies(const struct kw_failover *failover, const struct kw_probe *probe, unsigned capabilities) {
    struct kw_str why = {0};
    bool denied = kw_failover_access_find_obstacle(failover, probe->id, capabilities, &why);
    kw_str_deinit(&why);
    return denied;
}

/* `primary` is the result of shard_of(). */
static bool may_promote(const struct kw_failover *failover, unsigned index, int primary) {
    if (primary < 0 || primary == (int)index) return false;
    if (kw_drained_hosts_cause(kw_failover_state(failover), failover->map->nodes[index].host)) return false;

    const struct kw_probe *to = kw_failover_node_probe_at(failover, index);
    const struct kw_probe *from = kw_failover_node_probe_at(failover, (unsigned)primary);
    if (denies(failover, from, KW_CAN_MONITOR | KW_CAN_PAUSE)) return false;
    if (denies(failover, to, KW_CAN_MONITOR | KW_CAN_PROMOTE)) return false;
    if (to->info.priority == 0) return false;
    if (kw_disk_failure_is_likely(&to->info)) return false;
    if (!kw_node_info_runs_lease(&to->info)) return false;

    /* The rest of the shard must be able to replicate from the new primary, so it must not run a newer server. */
    if (kw_node_info_release(&to->info) > kw_node_info_release(&from->info)) return false;
    return kw_node_info_reads_dumps(&from->info, &to->info);
}

/* The cluster must be idle, so that every node of a shard has a probe. */
static bool choose(struct kw_placement_move *move, const struct kw_failover *failover, const char *zones) {
    const struct kw_map *map = failover->map;
    struct kw_placement_node *nodes = kw_calloc(map->node_count + 1, sizeof(*nodes));
    for (unsigned i = 0; i < map->node_count; i++) {
        int primary = shard_of(failover, i);
        bool eligible = may_promote(failover, i, primary);
        nodes[i] = (struct kw_placement_node){map->nodes[i].host, primary, eligible};
    }
    bool found = kw_placement_choose(move, nodes, map->node_count, zones);
    kw_free(nodes);
    return found;
}

/* ---- the request */

static void on_done(void *ctx KW_UNUSED, const char *why) {
    if (why) kw_log(KW_LOG_WARNING, "failover: Cannot fail back: %s.", why);
}

/* The two records are adjacent in the log, and so are their events. */
static void request(struct kw_failover *failover, const struct kw_placement_move *move) {
    const struct kw_map_node *from = &failover->map->nodes[move->from], *to = &failover->map->nodes[move->to];
    const char *unit = move->for_zones ? "zone" : "host";
    struct kw_str why = {0};
    kw_str_printf(&why, "%s:%u is one of %u primaries %s its %s, and the %s of its replica %s:%u has %u", from->host,
                  from->port, move->from_count, move->for_zones ? "in" : "on", unit, unit, to->host, to->port,
                  move->to_count);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_CLUSTER, KW_FAILBACK_KEY, why.data, why.len, KW_EXPECT_ANY);
    if (kw_raft_node_requests_submit(failover->options.raft_node, &record, NULL, NULL) == 0) {
        kw_log(KW_LOG_NOTICE, "failover: Failing back to spread the primaries: %s.", why.data);
        kw_failover_manual_request(failover, from->id, to->id, false, on_done, NULL);
    }
    kw_str_deinit(&why);
}

void kw_failback_tick(struct kw_failover *failover) {
    const struct kw_failback_settings *settings = &failover->options.settings->failback;
    struct kw_placement_move move;
    uint64_t now_ms = kw_clock_ms();
    bool idle = failover->is_leader && is_idle(failover);
    /* A new map also reveals a replica that left its in-sync set between two ticks. */
    if (!idle || failover->idle_map_version != failover->map->version) {
        failover->idle_map_version = failover->map->version;
        failover->idle_since_ms = now_ms;
        return;
    }

    if (!settings->interval_s) return; /* failback is turned off */
    if (now_ms - failover->idle_since_ms < (uint64_t)settings->interval_s * 1000) return;
    failover->idle_since_ms = now_ms;

    bool has_move = choose(&move, failover, settings->zones);
    if (!has_move) return;

    long long hold_s = HOLD_INTERVALS * settings->interval_s;
    if (hold_s > HOLD_MAX_S) hold_s = HOLD_MAX_S;
    if (!is_held(kw_failover_state(failover), (uint64_t)hold_s * 1000)) request(failover, &move);
}
