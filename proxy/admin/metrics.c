/*
 * Writes the proxy's Prometheus metrics. Label cardinality is bounded: no label holds a key, client or user. Commands,
 * nodes and workers depend on the deployment, and KW_STATS_ERRORS_MAX caps the error codes that scripts can invent.
 */
#include "proxy/admin/metrics.h"

#include <string.h>

#include "base/clock.h"
#include "cluster/nodes/headroom.h"
#include "cluster/nodes/protection.h"
#include "proxy/admin/snapshot.h"
#include "proxy/core/token_holder.h"
#include "proxy/meta/sync.h"
#include "proxy/order/locks.h"

static void write_totals(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    struct kw_server *server = snapshot->server;
    const struct kw_stats *stats = &snapshot->stats;
    const struct kw_topology *topology = snapshot->topology;
    /* clang-format off */
    const struct kw_metric rows[] = {
        {"keyway_requests_total", KW_COUNTER, stats->requests, "Commands completed."},
        {"keyway_error_replies_total", KW_COUNTER, stats->error_replies, "Error replies sent to clients."},
        {"keyway_requests_in_flight", KW_GAUGE, stats->inflight, "Commands received but not yet completed."},
        {"keyway_requests_waiting", KW_GAUGE, stats->parked, "Commands queued in the proxy, for example during a failover or a cross-slot transaction."},
        {"keyway_redirects_total", KW_COUNTER, stats->redirects, "MOVED and ASK redirects followed."},
        {"keyway_resent_writes_total", KW_COUNTER, stats->resent_writes, "Writes that were sent again, because their node was lost and they had not survived."},
        {"keyway_write_losses_total", KW_COUNTER, stats->write_losses, "Backend connections whose last acknowledged writes were lost in a failover."},
        {"keyway_coalesced_reads_total", KW_COUNTER, stats->coalesced, "Reads that shared the reply to an identical read, and so never reached a node."},
        {"keyway_connected_clients", KW_GAUGE, stats->clients, "Open client connections."},
        {"keyway_max_clients", KW_GAUGE, (uint64_t)atomic_load(&server->client_limit.clients), "Maximum number of client connections."},
        {"keyway_blocked_clients", KW_GAUGE, stats->blocked, "Clients waiting in a blocking command."},
        {"keyway_subscribed_clients", KW_GAUGE, stats->subscribed, "Clients with at least one pub/sub subscription."},
        {"keyway_connections_total", KW_COUNTER, stats->connections, "Client connections accepted."},
        {"keyway_rejected_connections_total", KW_COUNTER, atomic_load(&server->rejected_connections), "Client connections rejected because of maxclients."},
        {"keyway_output_limit_disconnections_total", KW_COUNTER, stats->output_limit_closed, "Clients disconnected for exceeding an output buffer limit."},
        {"keyway_auth_failures_total", KW_COUNTER, stats->logins_denied, "Failed authentication attempts."},
        {"keyway_acl_denials_total", KW_COUNTER, stats->commands_denied + stats->keys_denied + stats->channels_denied, "Commands denied by ACL rules."},
        {"keyway_user_limit_denials_total", KW_COUNTER, stats->limits_denied, "Commands and logins denied by per-user limits."},
        {"keyway_received_bytes_total", KW_COUNTER, stats->bytes_in, "Bytes received from clients."},
        {"keyway_sent_bytes_total", KW_COUNTER, stats->bytes_out, "Bytes sent to clients."},
        {"keyway_buffer_bytes", KW_GAUGE, stats->pool_bytes, "Memory held by the buffer pools."},
        {"keyway_upstream_links", KW_GAUGE, stats->links, "Backend connections from the workers to Redis nodes."},
        {"keyway_cross_slot_transactions_total", KW_COUNTER, stats->txns, "Commands, scripts and MULTI blocks that ran as cross-slot transactions."},
        {"keyway_cross_slot_multi_shard_total", KW_COUNTER, stats->txns_distributed, "Cross-slot transactions that involved more than one shard."},
        {"keyway_cross_slot_merged_total", KW_COUNTER, stats->txns_merged, "Cross-slot transactions that shared their commit with others."},
        {"keyway_cross_slot_errors_total", KW_COUNTER, stats->txn_errors, "Cross-slot transactions that returned an error."},
        {"keyway_cross_slot_retries_total", KW_COUNTER, stats->txn_retries, "Repeated attempts of cross-slot transactions, for example after a lock conflict."},
        {"keyway_cross_slot_recoveries_total", KW_COUNTER, stats->txn_recoveries, "Cross-slot transactions that this proxy finished for a coordinator that had stopped."},
        {"keyway_cross_slot_parked_slots", KW_GAUGE, kw_order_locks_count_parked_slots(kw_clock_us()), "Slots in which a parked transaction holds locks."},
        {"keyway_cross_slot_token_held_seconds", KW_GAUGE, kw_token_holder_seconds(kw_clock_us()), "How long one script has held the token for undeclared keys."},
        {"keyway_batches_committed_total", KW_COUNTER, stats->batches_committed, "Batches that this proxy has committed."},
        {"keyway_batches_aborted_total", KW_COUNTER, stats->batches_aborted, "Batches that were aborted, for example after a conflict. Their commands are retried."},
        {"keyway_batches_recovered_total", KW_COUNTER, stats->batches_recovered, "Batches that this proxy finished or discarded for a proxy that had stopped."},
        {"keyway_reads_repeated_total", KW_COUNTER, stats->reads_repeated, "Reads that ran again in a batch, because their keys had changed."},
        {"keyway_shards", KW_GAUGE, topology ? topology->primary_count : 0, "Primaries that own at least one slot."},
        {"keyway_slots_served", KW_GAUGE, kw_topology_served_slots(topology), "Slots whose primary is up, out of 16384."},
        {"keyway_topology_changes_total", KW_COUNTER, topology ? topology->version : 0, "Changes to the cluster's nodes, roles or slot map."},
    };
    /* clang-format on */
    kw_exposition_table(e, rows, KW_ARRAY_LEN(rows));
    if (!server->meta_sync) return;
    kw_exposition_family(e, "keyway_metadata_up", KW_GAUGE,
                         "1 if the metadata service is reachable and has a leader, otherwise 0.");
    kw_exposition_value(e, kw_meta_sync_has_leader(server->meta_sync));
}

static void write_commands(struct kw_exposition *e, const struct kw_stats *stats) {
    static const struct {
        const char *name;
        size_t offset;
        void (*write)(struct kw_exposition *e, uint64_t value);
        const char *help;
    } columns[] = {
#define AT(member) offsetof(struct kw_command_stats, member)
        {"keyway_commands_total", AT(calls), kw_exposition_value, "Calls per command."},
        {"keyway_commands_failed_total", AT(failed), kw_exposition_value, "Calls that ran and returned an error."},
        {"keyway_commands_rejected_total", AT(rejected), kw_exposition_value, "Calls rejected before they ran."},
        {"keyway_commands_seconds_total", AT(total_us), kw_exposition_seconds, "Total duration of all calls."},
#undef AT
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(columns); i++) {
        kw_exposition_family(e, columns[i].name, KW_COUNTER, columns[i].help);
        for (unsigned id = 0; id < stats->command_count; id++) {
            const struct kw_command_stats *row = &stats->commands[id];
            uint64_t value;
            if (!row->calls && !row->rejected) continue;
            memcpy(&value, (const char *)row + columns[i].offset, sizeof(value));
            kw_exposition_label(e, "command", kw_command_by_id(id)->name);
            columns[i].write(e, value);
        }
    }
    kw_exposition_family(e, "keyway_request_duration_seconds", KW_HISTOGRAM,
                         "Time from receiving a command until its reply is ready.");
    for (unsigned family = 0; family < KW_STATS_FAMILIES; family++) {
        if (!kw_stats_family_name(family)) continue;
        kw_exposition_label(e, "family", kw_stats_family_name(family));
        kw_exposition_histogram(e, &stats->times[family]);
    }
}

static bool has_error(const struct kw_stats *stats, const char *code) {
    for (unsigned i = 0; i < stats->error_count; i++) {
        if (strcmp(stats->errors[i].name, code) == 0) return true;
    }
    return false;
}

static void write_errors(struct kw_exposition *e, const struct kw_stats *stats) {
    /*
     * Alerts watch these codes. Export them from zero, because Prometheus sees no increase in a series' first sample.
     */
    static const char *const from_zero[] = {"CLUSTERDOWN", "INDOUBT", "NOREPLICAS", "OOM", "TIMEOUT"};
    kw_exposition_family(e, "keyway_errors_total", KW_COUNTER, "Error replies by error code.");
    for (unsigned i = 0; i < stats->error_count; i++) {
        kw_exposition_label(e, "code", stats->errors[i].name);
        kw_exposition_value(e, stats->errors[i].count);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(from_zero); i++) {
        if (has_error(stats, from_zero[i])) continue;
        kw_exposition_label(e, "code", from_zero[i]);
        kw_exposition_value(e, 0);
    }
}

static void write_workers(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    unsigned count = snapshot->server->worker_count;
    kw_exposition_family(e, "keyway_worker_clients", KW_GAUGE, "Client connections per worker thread.");
    for (unsigned i = 0; i < count; i++) {
        kw_exposition_label_number(e, "worker", i);
        kw_exposition_value(e, snapshot->workers[i].clients);
    }
    kw_exposition_family(e, "keyway_worker_cpu_seconds_total", KW_COUNTER, "CPU time per worker thread.");
    for (unsigned i = 0; i < count; i++) {
        kw_exposition_label_number(e, "worker", i);
        kw_exposition_seconds(e, snapshot->workers[i].cpu_us);
    }
    kw_exposition_family(e, "keyway_worker_request_duration_seconds", KW_HISTOGRAM,
                         "Command latency per worker thread.");
    for (unsigned i = 0; i < count; i++) {
        kw_exposition_label_number(e, "worker", i);
        kw_exposition_histogram(e, &snapshot->workers[i].times);
    }
}

/* ---- Nodes. A negative value means unknown and produces no sample. ---- */

enum node_metric {
    UP,
    PRIMARY,
    SLOTS,
    MEMORY,
    MAX_MEMORY,
    LINK_UP,
    LAG,
    EVICTED,
    EXPIRED,
    HITS,
    MISSES,
    IS_CACHE,
    DISK_FREE,
    DISK_SIZE
};

static long long node_value(const struct kw_admin_snapshot *snapshot, unsigned node, enum node_metric metric) {
    const struct kw_topo_node *topo_node = &snapshot->topology->nodes[node];
    const struct kw_node_info *info = snapshot->nodes[node].replied ? &snapshot->nodes[node].info : NULL;
    switch (metric) {
    case UP: return kw_topo_node_is_up(topo_node);
    case PRIMARY: return topo_node->primary;
    case SLOTS: return topo_node->slot_count;
    case MEMORY: return info ? info->used_memory : -1;
    case MAX_MEMORY: return info ? info->maxmemory : -1;
    case LINK_UP: return kw_admin_snapshot_link_up(snapshot, node);
    case LAG: return kw_admin_snapshot_lag(snapshot, node);
    case EVICTED: return info ? info->removals.evicted : -1;
    case EXPIRED: return info ? info->removals.expired : -1;
    case HITS: return info ? info->lookups.hits : -1;
    case MISSES: return info ? info->lookups.misses : -1;
    case IS_CACHE: return info ? kw_headroom_is_cache(info) : -1;
    case DISK_FREE: return info && kw_node_info_knows_disk(info) ? info->disk.free_bytes : -1;
    case DISK_SIZE: return info && kw_node_info_knows_disk(info) ? info->disk.total_bytes : -1;
    }
    return -1;
}

/* Writes the node's labels. Returns false for a node that was replaced at its address, to avoid a duplicate series. */
static bool label_node(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot, unsigned node) {
    const struct kw_topo_node *topo_node = &snapshot->topology->nodes[node];
    int first = kw_topology_find_addr(snapshot->topology, topo_node->host, topo_node->port);
    if (first >= 0 && first != (int)node && snapshot->shards[first] == snapshot->shards[node]) return false;
    kw_exposition_label(e, "node", topo_node->addr);
    kw_exposition_label_number(e, "shard", snapshot->shards[node]);
    return true;
}

/* Counters stay with their node, because a shard's total would jump when another node became its primary. */
static void write_nodes(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    static const struct {
        const char *name, *help;
    } metrics[] = {
        [UP] = {"keyway_node_up", "1 if this proxy can reach the Redis node and it has not failed, otherwise 0."},
        [PRIMARY] = {"keyway_node_primary", "1 for a primary, 0 for a replica."},
        [SLOTS] = {"keyway_node_slots", "Slots owned by the Redis node."},
        [MEMORY] = {"keyway_node_memory_bytes", "The Redis node's used_memory."},
        [MAX_MEMORY] = {"keyway_node_max_memory_bytes", "The Redis node's maxmemory. 0 means unlimited."},
        [LINK_UP] = {"keyway_node_replication_up", "1 if the replica's replication link is up, otherwise 0."},
        [LAG] = {"keyway_node_replication_lag_bytes", "Replication offset of the primary minus that of the replica."},
        [EVICTED] = {"keyway_node_evicted_keys_total", "Keys that the Redis node evicted because of maxmemory."},
        [EXPIRED] = {"keyway_node_expired_keys_total", "Keys that expired on the Redis node."},
        [HITS] = {"keyway_node_keyspace_hits_total", "Key lookups on the Redis node that found the key."},
        [MISSES] = {"keyway_node_keyspace_misses_total", "Key lookups on the Redis node that did not find the key."},
        [IS_CACHE] = {"keyway_node_is_cache", "1 if the Redis node may evict nearly all of its keys, otherwise 0."},
        [DISK_FREE] = {"keyway_node_disk_free_bytes", "Free space on the Redis node's data disk. Requires the module."},
        [DISK_SIZE] = {"keyway_node_disk_size_bytes", "Size of the Redis node's data disk. Requires the module."},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(metrics); i++) {
        kw_exposition_family(e, metrics[i].name, strstr(metrics[i].name, "_total") ? KW_COUNTER : KW_GAUGE,
                             metrics[i].help);
        for (unsigned node = 0; node < snapshot->node_count; node++) {
            long long value = node_value(snapshot, node, (enum node_metric)i);
            if (value >= 0 && label_node(e, snapshot, node)) kw_exposition_value(e, (uint64_t)value);
        }
    }
    kw_exposition_family(e, "keyway_node_cpu_seconds_total", KW_COUNTER,
                         "CPU time of the Redis node's main thread, which can use at most one core.");
    for (unsigned node = 0; node < snapshot->node_count; node++) {
        long long cpu_us = snapshot->nodes[node].replied ? snapshot->nodes[node].info.cpu_us : 0;
        if (cpu_us > 0 && label_node(e, snapshot, node)) kw_exposition_seconds(e, (uint64_t)cpu_us);
    }
    kw_exposition_family(e, "keyway_node_request_duration_seconds", KW_HISTOGRAM,
                         "Time from sending a request to the Redis node until it replies.");
    for (unsigned node = 0; node < snapshot->node_count; node++) {
        const struct kw_histogram *times = &snapshot->nodes[node].times;
        bool serves = node_value(snapshot, node, SLOTS) > 0 || kw_histogram_count(times) > 0;
        if (serves && label_node(e, snapshot, node)) kw_exposition_histogram(e, times);
    }
}

static void write_shards(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    kw_exposition_family(e, "keyway_shard_keys", KW_GAUGE, "Keys on the shard's primary.");
    for (unsigned node = 0; node < snapshot->node_count; node++) {
        if (node_value(snapshot, node, SLOTS) == 0 || !snapshot->nodes[node].replied) continue;
        kw_exposition_label_number(e, "shard", snapshot->shards[node]);
        kw_exposition_value(e, (uint64_t)snapshot->nodes[node].info.keys);
    }
}

static void write_protection(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    struct kw_durability setting = kw_server_limits(snapshot->server)->durable;
    unsigned counts[KW_PROTECTION_COUNT] = {0};
    for (unsigned node = 0; node < snapshot->node_count; node++) {
        const struct kw_node_info *info = snapshot->nodes[node].replied ? &snapshot->nodes[node].info : NULL;
        if (node_value(snapshot, node, SLOTS) > 0)
            counts[kw_protection_of_shard(setting, snapshot->topology, node, info)]++;
    }
    kw_exposition_family(e, "keyway_durable_shards", KW_GAUGE,
                         "Shards on which a failover loses no acknowledged write, and the others by the reason.");
    for (enum kw_protection state = 0; state < KW_PROTECTION_COUNT; state++) {
        kw_exposition_label(e, "durable", kw_durability_name(setting));
        kw_exposition_label(e, "state", kw_protection_name(state));
        kw_exposition_value(e, counts[state]);
    }
}

void kw_admin_metrics_write(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot) {
    write_totals(e, snapshot);
    write_commands(e, &snapshot->stats);
    write_errors(e, &snapshot->stats);
    write_workers(e, snapshot);
    write_nodes(e, snapshot);
    write_shards(e, snapshot);
    write_protection(e, snapshot);
}
