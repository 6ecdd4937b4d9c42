/* Serializes a snapshot as RESP3 maps for the status page and for reports to the metadata service. No I/O. */
#include "proxy/admin/report.h"

#include "base/clock.h"
#include "proxy/core/stats.h"
#include "proxy/txn/advice.h"

enum { RESP = 3 };

void kw_status_put_traffic(struct kw_str *out, const struct kw_snapshot *snapshot) {
    const struct kw_server *server = snapshot->server;
    kw_str_resp_map(out, RESP, 10);
    kw_str_resp_named_text(out, "id", server->info.run_id);
    kw_str_resp_named_text(out, "address", server->address);
    kw_str_resp_named_text(out, "version", KW_VERSION);
    kw_str_resp_named_int(out, "workers", server->worker_count);
    kw_str_resp_named_int(out, "clients", (long long)snapshot->stats.clients);
    kw_str_resp_text(out, "history");
    kw_history_print(server->history, kw_clock_us(), out);
    kw_str_resp_text(out, "hot_keys");
    kw_hot_ranking_print(&snapshot->hot, KW_HOT_KEYS, KW_SNAPSHOT_ROWS, RESP, out);
    kw_str_resp_text(out, "hot_slots");
    kw_hot_ranking_print(&snapshot->hot, KW_HOT_SLOTS, KW_SNAPSHOT_ROWS, RESP, out);
    kw_str_resp_text(out, "advice");
    kw_advice_print_latest(server->advice, out);
    kw_str_resp_text(out, "slow");
    kw_str_resp_array(out, snapshot->slow.count);
    for (size_t i = 0; i < snapshot->slow.count; i++) kw_slow_entry_print_named(out, RESP, &snapshot->slow.entries[i]);
}

static void put_shard(struct kw_str *out, const struct kw_snapshot *snapshot, int primary) {
    const struct kw_topology *topology = snapshot->topology;
    struct kw_str ranges = {0};
    size_t count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (topology->owner[slot] != primary) continue;
        kw_str_resp_array(&ranges, 2);
        kw_str_resp_int(&ranges, slot);
        while (slot + 1 < KW_SLOT_COUNT && topology->owner[slot + 1] == primary) slot++;
        kw_str_resp_int(&ranges, slot);
        count++;
    }
    kw_str_resp_map(out, RESP, 3);
    kw_str_resp_named_int(out, "shard", snapshot->shards[primary]);
    kw_str_resp_named_text(out, "primary", topology->nodes[primary].id);
    kw_str_resp_text(out, "slots");
    kw_str_resp_array(out, count);
    kw_str_append(out, ranges.data, ranges.len);
    kw_str_deinit(&ranges);
}

static void put_node(struct kw_str *out, const struct kw_snapshot *snapshot, unsigned index) {
    const struct kw_topo_node *nodes = snapshot->topology->nodes, *node = &nodes[index];
    const struct kw_snapshot_node *sampled = &snapshot->nodes[index];
    kw_str_resp_map(out, RESP, 10);
    kw_str_resp_named_text(out, "id", node->id);
    kw_str_resp_named_text(out, "address", node->addr);
    kw_str_resp_named_text(out, "role", node->primary ? "primary" : "replica");
    kw_str_resp_named_text(out, "primary",
                           !node->primary && node->primary_index >= 0 ? nodes[node->primary_index].id : "");
    kw_str_resp_named_int(out, "slots", node->slot_count);
    kw_str_resp_named_int(out, "failed", node->failed);
    kw_str_resp_named_int(out, "reachable", node->reachable);
    kw_str_resp_named_int(out, "linked", kw_snapshot_link_up(snapshot, index));
    kw_str_resp_named_int(out, "lag", kw_snapshot_lag(snapshot, index));
    kw_str_resp_named_int(out, "memory", sampled->replied ? sampled->info.used_memory : -1);
}

void kw_status_put_cluster(struct kw_str *out, const struct kw_snapshot *snapshot) {
    const struct kw_topology *topology = snapshot->topology;
    kw_str_resp_map(out, RESP, 2);
    kw_str_resp_text(out, "shards");
    kw_str_resp_array(out, topology ? topology->primary_count : 0);
    for (unsigned i = 0; topology && i < topology->node_count; i++) {
        if (topology->nodes[i].slot_count > 0) put_shard(out, snapshot, (int)i);
    }
    kw_str_resp_text(out, "nodes");
    kw_str_resp_array(out, snapshot->node_count);
    for (unsigned i = 0; topology && i < topology->node_count; i++) put_node(out, snapshot, i);
}
