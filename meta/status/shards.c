/* KEYWAY SHARDS, NODES, SLOTS and MAP: the slot map in readable and binary formats. */

#include "base/alloc.h"
#include "cluster/nodes/node_usage.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/history/state/history.h"
#include "meta/status/readiness.h"
#include "meta/status/status.h"
#include "meta/topology/observer.h"

/* The map with per-node totals, built for one call. */
struct map_summary {
    const struct kw_map *map;
    struct kw_map_range *ranges; /* owned */
    size_t range_count;
    unsigned *shard_ids; /* owned; one per node */
    unsigned *slots;     /* owned; the count of each node */
};

static struct map_summary summarize(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    struct kw_map_range *ranges = kw_calloc(KW_SLOT_COUNT, sizeof(*ranges));
    return (struct map_summary){map, ranges, kw_map_ranges(map, ranges), kw_history_map_shard_ids(kw_api_state(api)),
                                kw_map_slot_counts(map)};
}

static void summary_deinit(struct map_summary *summary) {
    kw_free(summary->ranges);
    kw_free(summary->slots);
    kw_free(summary->shard_ids);
}

static bool is_replica_of(const struct kw_map_node *node, unsigned primary) {
    return !node->primary && node->primary_index == (int)primary;
}

static void write_ranges(struct kw_str *out, const struct map_summary *summary, unsigned primary) {
    struct kw_api_list list = {0};
    for (size_t i = 0; i < summary->range_count; i++) {
        if (summary->ranges[i].owner != (int)primary) continue;
        kw_str_resp_array(&list.items, 2);
        kw_str_resp_int(&list.items, summary->ranges[i].first);
        kw_str_resp_int(&list.items, summary->ranges[i].last);
        list.count++;
    }
    kw_api_list_write(&list, out);
}

/* A dead replica stays in the set for as long as its primary is down too, but it cannot take over. */
static bool is_ready(const struct kw_api *api, const struct kw_map_node *node) {
    if (!kw_readiness_is_in_sync(api, node)) return false;
    const char *primary = kw_api_slot_map(api)->nodes[node->primary_index].id;
    return !kw_failover_access_is_down(api->failover, node->id) || !kw_failover_access_is_down(api->failover, primary);
}

static void write_replicas(struct kw_api_call *call, const struct kw_map *map, unsigned primary, bool only_in_sync) {
    struct kw_api_list list = {0};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (is_replica_of(node, primary) && (!only_in_sync || is_ready(call->api, node)))
            kw_api_list_printf(&list, "%s", kw_api_address_of_node(node).text);
    }
    kw_api_list_write(&list, call->out);
}

static void add_exposure(struct kw_api_call *call, const struct kw_map *map, unsigned primary) {
    struct kw_readiness_exposure exposure = kw_readiness_exposure(call->api, primary);
    struct kw_str text = {0};
    kw_str_resp_text(call->out, "in_sync");
    write_replicas(call, map, primary, true);
    kw_str_resp_named_text(call->out, "blocked", exposure.blocked ? exposure.blocked : "");
    kw_str_resp_named_int(call->out, "loss_bytes", exposure.loss_bytes);
    kw_str_resp_named_int(call->out, "stale_ms", exposure.stale_ms);
    kw_readiness_describe_exposure(call->api, &exposure, &text);
    kw_str_resp_named_text(call->out, "on_crash", text.data);
    kw_str_resp_named_int(call->out, "can_fail_over", kw_readiness_can_fail_over(call->api, &exposure));
    kw_str_deinit(&text);
}

static void write_replaced(struct kw_api_call *call, const struct kw_map *map, unsigned primary) {
    struct kw_api_list list = {0};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (is_replica_of(node, primary) && kw_readiness_is_replaced(call->api, node))
            kw_api_list_printf(&list, "%s", kw_api_address_of_node(node).text);
    }
    kw_api_list_write(&list, call->out);
}

static void add_shard(struct kw_api_call *call, const struct map_summary *summary, unsigned index) {
    const struct kw_map_node *node = &summary->map->nodes[index];
    kw_str_resp_map(call->out, call->resp, 16);
    kw_str_resp_named_text(call->out, "primary", node->id);
    kw_str_resp_named_text(call->out, "address", kw_api_address_of_node(node).text);
    kw_str_resp_named_int(call->out, "epoch", (long long)node->config_epoch);
    kw_str_resp_text(call->out, "slots");
    write_ranges(call->out, summary, index);
    kw_str_resp_named_int(call->out, "slot_count", summary->slots[index]);
    kw_str_resp_text(call->out, "replicas");
    write_replicas(call, summary->map, index, false);
    add_exposure(call, summary->map, index);
    kw_str_resp_text(call->out, "replaced");
    write_replaced(call, summary->map, index);
    kw_str_resp_text(call->out, "warnings");
    kw_status_warnings_write_shard(call->api, index, call->out);
    kw_str_resp_named_int(call->out, "down", kw_failover_access_is_outage(call->api->failover, node->id));
    kw_str_resp_named_int(call->out, "shard", summary->shard_ids[index]);
}

/* Returns the index of the primary that owns slots and has the lowest shard ID above `after`, or -1. */
static int next_shard(const struct map_summary *summary, unsigned after) {
    int next = -1;
    for (unsigned i = 0; i < summary->map->node_count; i++) {
        if (summary->slots[i] == 0 || summary->shard_ids[i] <= after) continue;
        if (next < 0 || summary->shard_ids[i] < summary->shard_ids[next]) next = (int)i;
    }
    return next;
}

void kw_status_shards_reply(struct kw_api_call *call) {
    struct map_summary summary = summarize(call->api);
    size_t shards = 0;
    for (unsigned i = 0; i < summary.map->node_count; i++) shards += summary.slots[i] > 0;
    kw_str_resp_array(call->out, shards);
    for (int i = next_shard(&summary, 0); i >= 0; i = next_shard(&summary, summary.shard_ids[i]))
        add_shard(call, &summary, (unsigned)i);
    summary_deinit(&summary);
}

/* Writes the fields that this metadata node observes directly. */
static void add_observed(struct kw_api_call *call, const struct kw_map_node *node) {
    static const char *const leases[] = {[KW_LEASE_OFF] = "off",
                                         [KW_LEASE_HELD] = "held",
                                         [KW_LEASE_EXPIRED] = "expired",
                                         [KW_LEASE_WAITING] = "waiting"};
    const struct kw_probe *probe = kw_failover_node_probe(call->api->failover, node->id);
    bool known =
        probe && (probe->health == KW_HEALTH_UP || kw_failover_access_is_unavailable(call->api->failover, node->id));
    kw_str_resp_named_text(call->out, "lease",
                           probe && kw_readiness_offset(call->api, node) >= 0 ? leases[probe->info.lease] : "unknown");
    kw_str_resp_named_int(call->out, "reachable", known ? probe->health == KW_HEALTH_UP : -1);
    kw_str_resp_named_int(call->out, "busy", probe && probe->busy);
    kw_str_resp_named_int(call->out, "offset", kw_readiness_offset(call->api, node));
    kw_str_resp_named_int(call->out, "lag", kw_readiness_lag(call->api, node));
    kw_str_resp_named_int(call->out, "stuck", kw_failover_rebuild_is_needed(call->api->failover, node->id));
    if (probe && kw_readiness_offset(call->api, node) >= 0)
        kw_node_usage_print(&probe->info, &probe->cpu, call->out);
    else
        kw_node_usage_print(NULL, NULL, call->out);
}

void kw_status_shards_reply_nodes(struct kw_api_call *call) {
    struct map_summary summary = summarize(call->api);
    kw_observer_refresh(call->api->observer); /* keyway-cli polls this while a node joins or leaves */
    kw_str_resp_array(call->out, summary.map->node_count);
    for (unsigned i = 0; i < summary.map->node_count; i++) {
        const struct kw_map_node *node = &summary.map->nodes[i];
        bool has_primary = !node->primary && node->primary_index >= 0;
        kw_str_resp_map(call->out, call->resp, 16 + KW_NODE_USAGE_FIELDS);
        kw_str_resp_named_text(call->out, "id", node->id);
        kw_str_resp_named_text(call->out, "address", kw_api_address_of_node(node).text);
        kw_str_resp_named_text(call->out, "role", node->primary ? "primary" : "replica");
        kw_str_resp_named_text(call->out, "primary", has_primary ? summary.map->nodes[node->primary_index].id : "");
        kw_str_resp_named_int(call->out, "epoch", (long long)node->config_epoch);
        kw_str_resp_named_int(call->out, "slots", summary.slots[i]);
        kw_str_resp_named_int(call->out, "failed", node->failed);
        kw_str_resp_named_text(call->out, "sync", kw_readiness_sync_name(call->api, node));
        kw_str_resp_named_int(call->out, "stale_ms", kw_readiness_stale_ms(call->api, node));
        add_observed(call, node);
        kw_str_resp_named_int(call->out, "shard", summary.shard_ids[i]);
    }
    summary_deinit(&summary);
}

static void add_endpoint(struct kw_api_list *list, const struct kw_map_node *node) {
    kw_str_resp_array(&list->items, 3);
    kw_str_resp_text(&list->items, node->host);
    kw_str_resp_int(&list->items, node->port);
    kw_str_resp_text(&list->items, node->id);
    list->count++;
}

static void handle_slots(struct kw_api_call *call) {
    struct map_summary summary = summarize(call->api);
    kw_str_resp_array(call->out, summary.range_count);
    for (size_t i = 0; i < summary.range_count; i++) {
        const struct kw_map_range *range = &summary.ranges[i];
        unsigned owner = (unsigned)range->owner;
        struct kw_api_list entry = {.count = 2};
        kw_str_resp_int(&entry.items, range->first);
        kw_str_resp_int(&entry.items, range->last);
        add_endpoint(&entry, &summary.map->nodes[owner]);
        for (unsigned n = 0; n < summary.map->node_count; n++) {
            if (is_replica_of(&summary.map->nodes[n], owner)) add_endpoint(&entry, &summary.map->nodes[n]);
        }
        kw_api_list_write(&entry, call->out);
    }
    summary_deinit(&summary);
}

static void handle_map(struct kw_api_call *call) {
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, kw_api_slot_map(call->api));
    kw_str_resp_bulk(call->out, bytes.data, bytes.len);
    kw_str_deinit(&bytes);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|map", 2, KW_API_READ, 0, handle_map, 0, "", "Return the slot map in binary form."},
    {"keyway|nodes", 2, KW_API_READ, 0, kw_status_shards_reply_nodes, 0, "", "List the Redis nodes with their roles, replication offsets and lag."},
    {"keyway|shards", 2, KW_API_READ, 0, kw_status_shards_reply, 0, "", "List the shards and their slots."},
    {"keyway|slots", 2, KW_API_READ, 0, handle_slots, 0, "", "Return the slot map in the format of CLUSTER SLOTS."},
};
/* clang-format on */
const struct kw_api_feature kw_status_shards_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
