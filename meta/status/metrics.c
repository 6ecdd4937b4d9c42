/* The metrics of a metadata node. docs/reference/metrics.md lists them. */

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/migration/op.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/families/learning.h"
#include "meta/history/commands.h"
#include "meta/history/text.h"
#include "meta/locks/quota.h"
#include "meta/maintenance/maintenance.h"
#include "meta/state/operations.h"
#include "meta/status/readiness.h"
#include "meta/status/status.h"

static uint64_t count_records(const struct kw_api *api, enum kw_meta_table table) {
    return kw_pages_table_count(kw_api_table(api, table));
}

static uint64_t count_and_free(struct kw_api_list list) {
    kw_str_deinit(&list.items);
    return list.count;
}

static uint64_t slots_to_move(const struct kw_api *api) {
    struct kw_migration_op op = {0};
    bool runs = kw_operations_read_migration(&op, kw_api_state(api)) && op.step != KW_MIGRATION_ENDED;
    uint64_t slots = runs ? op.total - op.moved - op.skipped : 0;
    kw_migration_op_deinit(&op);
    return slots;
}

static uint64_t count_nodes(const struct kw_api *api, bool (*matches)(const struct kw_failover *, const char *id)) {
    const struct kw_map *map = kw_api_slot_map(api);
    uint64_t count = 0;
    for (unsigned i = 0; i < map->node_count; i++) count += matches(api->failover, map->nodes[i].id);
    return count;
}

static uint64_t members_connected(const struct kw_raft_node_stats *stats) {
    uint64_t count = 0;
    for (unsigned i = 0; i < stats->member_count; i++) count += stats->members[i].level > 0;
    return count;
}

/* Exports every series from zero, because Prometheus sees no increase in a series' first sample. */
static void write_failovers(const struct kw_meta_state *state, struct kw_exposition *e) {
    const struct kw_map *map = kw_meta_state_map(state);
    unsigned *shard_ids = kw_history_map_shard_ids(state);
    kw_exposition_family(e, "keyway_meta_failovers_total", KW_COUNTER,
                         "Failovers by shard and type. Every metadata node reports the same counts.");
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!map->nodes[i].primary || shard_ids[i] == 0) continue;
        for (unsigned outcome = 0; outcome < KW_FAILOVER_OUTCOMES; outcome++) {
            kw_exposition_label_number(e, "shard", shard_ids[i]);
            kw_exposition_label(e, "type", kw_history_text_outcome(outcome));
            kw_exposition_value(e, kw_history_failover_count(state, shard_ids[i], outcome));
        }
    }
    kw_free(shard_ids);
}

/* An unknown value has no sample. */
static void write_exposure(const struct kw_api *api, const struct kw_hosts *hosts, struct kw_exposition *e) {
    enum { REPLICAS, IN_SYNC, LOSS, AGE, HOSTS_DOWN, FAMILIES };
    /* clang-format off */
    static const char *const families[FAMILIES][2] = {
        {"keyway_meta_shard_replicas", "Replicas of the shard, in any state."},
        {"keyway_meta_shard_in_sync_replicas", "Replicas in the shard's in-sync set. Absent if Redis Cluster handles failover."},
        {"keyway_meta_shard_failover_loss_bytes", "Writes that a crash of the primary would lose now: the lag of the best in-sync replica."},
        {"keyway_meta_shard_replica_age_seconds", "While the in-sync set is empty, the age of the best reachable replica's data."},
        {"keyway_meta_shard_replica_hosts_down", "1 if every replica of the shard is down, on a host that is down or drained, otherwise 0."},
    };
    /* clang-format on */
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned *shard_ids = kw_history_map_shard_ids(kw_api_state(api));
    for (unsigned family = 0; family < FAMILIES; family++) {
        kw_exposition_family(e, families[family][0], KW_GAUGE, families[family][1]);
        for (unsigned i = 0; i < map->node_count; i++) {
            if (!map->nodes[i].primary || shard_ids[i] == 0) continue;
            struct kw_readiness_exposure shard = kw_readiness_exposure(api, i);
            const long long values[FAMILIES] = {
                [REPLICAS] = shard.replicas,
                [IN_SYNC] = shard.in_sync,
                [LOSS] = shard.loss_bytes,
                [AGE] = shard.stale_ms < 0 ? -1 : shard.stale_ms / 1000,
                [HOSTS_DOWN] = kw_hosts_explain_replicas(hosts, i),
            };
            if (values[family] < 0) continue;
            kw_exposition_label_number(e, "shard", shard_ids[i]);
            kw_exposition_value(e, (uint64_t)values[family]);
        }
    }
    kw_free(shard_ids);
}

static void write_backup_age(const struct kw_api *api, struct kw_exposition *e) {
    long long age_s = kw_status_backup_age_s(api);
    kw_exposition_family(e, "keyway_meta_backup_age_seconds", KW_GAUGE,
                         "Time since the last complete keyway-cli backup was taken. Absent until the first one.");
    if (age_s >= 0) kw_exposition_value(e, (uint64_t)age_s);
}

static void write_backup_log(const struct kw_api *api, struct kw_exposition *e) {
    struct kw_backup_log_ages ages = kw_status_backup_log_ages(api);
    kw_exposition_family(e, "keyway_meta_backup_log_age_seconds", KW_GAUGE,
                         "Time since the last restore point of the backup log. Absent without a log.");
    if (ages.point_s >= 0) kw_exposition_value(e, (uint64_t)ages.point_s);
    kw_exposition_family(e, "keyway_meta_backup_log_upload_age_seconds", KW_GAUGE,
                         "Time since the last uploaded restore point. Absent without an upload.");
    if (ages.upload_s >= 0) kw_exposition_value(e, (uint64_t)ages.upload_s);
    kw_exposition_family(e, "keyway_meta_backup_log_gap_age_seconds", KW_GAUGE,
                         "Time since the backup log last had to skip writes. Absent if it never has.");
    if (ages.gap_s >= 0) kw_exposition_value(e, (uint64_t)ages.gap_s);
}

void kw_status_metrics_write(void *ctx, struct kw_exposition *e) {
    const struct kw_api *api = ctx;
    const struct kw_meta_state *state = kw_api_state(api);
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(api->raft_node, &stats);
    struct kw_hosts *hosts = kw_hosts_new(api);
    /* clang-format off */
    const struct kw_metric rows[] = {
        {"keyway_meta_is_leader", KW_GAUGE, stats.role == KW_ROLE_LEADER, "1 if this node is the leader, otherwise 0."},
        {"keyway_meta_has_leader", KW_GAUGE, stats.leader_id != 0, "1 if this node knows the current leader, otherwise 0."},
        {"keyway_meta_term", KW_GAUGE, stats.term, "Current Raft term. Each election increases it."},
        {"keyway_meta_members", KW_GAUGE, stats.member_count, "Members of the metadata service."},
        {"keyway_meta_members_connected", KW_GAUGE, members_connected(&stats), "Members connected to this node, including itself. Only the leader needs all of them."},
        {"keyway_meta_commit_index", KW_GAUGE, stats.commit_index, "Index of the last Raft log entry known to be committed."},
        {"keyway_meta_applied_index", KW_GAUGE, stats.applied_index, "Index of the last Raft log entry applied on this node."},
        {"keyway_meta_writes_total", KW_COUNTER, stats.submitted, "Records submitted to the Raft log."},
        {"keyway_meta_writes_rejected_total", KW_COUNTER, stats.rejected, "Records rejected instead of being written to the Raft log."},
        {"keyway_meta_writes_pending", KW_GAUGE, stats.queue_records, "Records waiting to be committed."},
        {"keyway_meta_reads_total", KW_COUNTER, stats.reads, "Linearizable reads."},
        {"keyway_meta_snapshots_total", KW_COUNTER, stats.snapshots, "Raft snapshots taken."},
        {"keyway_meta_state_bytes", KW_GAUGE, kw_meta_state_bytes(state), "Size of the replicated state."},
        {"keyway_meta_disk_free_bytes", KW_GAUGE, stats.disk_free_bytes, "Free space on the file system of the data directory."},
        {"keyway_meta_connected_clients", KW_GAUGE, api->session_count, "Open client connections, including those from proxies."},
        {"keyway_meta_requests_total", KW_COUNTER, api->commands, "Commands received."},
        {"keyway_meta_error_replies_total", KW_COUNTER, api->errors, "Error replies sent to clients."},
        {"keyway_meta_locks", KW_GAUGE, count_records(api, KW_META_LOCKS), "Locks that have a holder or a waiter."},
        {"keyway_meta_lock_claims", KW_GAUGE, count_records(api, KW_META_CLAIMS), "Holders and waiters across all locks."},
        {"keyway_meta_proxies", KW_GAUGE, count_records(api, KW_META_PROXIES), "Registered proxies."},
        {"keyway_meta_map_version", KW_GAUGE, map->version, "Version of the slot map."},
        {"keyway_meta_redis_nodes", KW_GAUGE, map->node_count, "Redis nodes in the cluster."},
        {"keyway_meta_redis_nodes_down", KW_GAUGE, count_nodes(api, kw_failover_access_is_down), "Redis nodes that are unreachable from this metadata node."},
        {"keyway_meta_unavailable_slots", KW_GAUGE, kw_status_unavailable_slots(api), "Slots that are unassigned, or whose primary is down or loading, as seen from this metadata node."},
        {"keyway_meta_failover_problems", KW_GAUGE, kw_failover_access_problems(api->failover, NULL), "Metadata nodes that cannot do their part in a failover. A follower counts only itself."},
        {"keyway_meta_failover_paused", KW_GAUGE, kw_failover_policy_pause_left_ms(state) != 0, "1 while automatic failover is paused, otherwise 0."},
        {"keyway_meta_primaries_rejecting_scripts", KW_GAUGE, kw_maintenance_problem_count(kw_failover_node_maintenance(api->failover), KW_PROBLEM_SCRIPTS, NULL), "Primaries that fail the script probe. Only the leader runs it."},
        {"keyway_meta_primaries_rejecting_writes", KW_GAUGE, kw_maintenance_problem_count(kw_failover_node_maintenance(api->failover), KW_PROBLEM_WRITES, NULL), "Primaries that fail the write probe. Only the leader runs it."},
        {"keyway_meta_failed_safety_steps", KW_GAUGE, count_and_free(kw_status_warnings_failed_safety_steps(api)), "Safety steps that have failed on Redis nodes, and whose danger is not over."},
        {"keyway_meta_redis_nodes_with_disk_failure", KW_GAUGE, count_nodes(api, kw_failover_disk_has_failed), "Redis nodes that cannot write to disk, or could not when they went down."},
        {"keyway_meta_redis_nodes_without_module", KW_GAUGE, count_nodes(api, kw_failover_node_lacks_module), "Running Redis nodes that have not loaded the Keyway module."},
        {"keyway_meta_outgrown_shards", KW_GAUGE, kw_learning_placement_outgrown_shards(api, NULL), "Shards that store a learned key family and are filling up faster than the others."},
        {"keyway_meta_operations", KW_GAUGE, kw_status_op_count(api), "Failovers and slot migrations in progress."},
        {"keyway_meta_slots_to_move", KW_GAUGE, slots_to_move(api), "Slots remaining in the current slot migration."},
        {"keyway_meta_warnings", KW_GAUGE, count_and_free(kw_status_warnings_list(api, hosts)), "Active warnings, as listed by keyway-cli status."},
    };
    /* clang-format on */
    kw_exposition_table(e, rows, KW_ARRAY_LEN(rows));
    write_failovers(state, e);
    write_exposure(api, hosts, e);
    kw_hosts_write_metrics(hosts, e);
    kw_hosts_free(hosts);
    write_backup_age(api, e);
    write_backup_log(api, e);
    kw_lock_quota_metrics(api, e);
    kw_exposition_family(e, "keyway_meta_commit_duration_seconds", KW_HISTOGRAM,
                         "Time from submitting the first record of a log entry until a majority has it on disk.");
    kw_exposition_histogram(e, &stats.commit_times);
}
