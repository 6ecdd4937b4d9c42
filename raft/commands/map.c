/* KEYWAY SHARDS, NODES, SLOTS and MAP: the cluster map, for people and for programs. */

#include "base/alloc.h"
#include "base/base.h"
#include "raft/commands/features.h"
#include "raft/commands/health.h"
#include "raft/commands/status.h"

size_t kw_api_ranges(const struct kw_map *map, struct kw_api_range *out) {
    size_t count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = map->owner[slot];
        if (owner < 0) continue;
        if (count && out[count - 1].last == slot - 1 && out[count - 1].owner == owner) {
            out[count - 1].last = slot;
        } else {
            out[count++] = (struct kw_api_range){slot, slot, owner};
        }
    }
    return count;
}

/* The map with sums per node, for one call. */
struct picture {
    const struct kw_map *map;
    struct kw_api_range *ranges; /* own */
    size_t range_count;
    struct node_totals {
        unsigned slots, runs, replicas;
    } * totals; /* owned; one per node */
};

static void picture_init(struct picture *p, const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    *p = (struct picture){.map = map};
    p->ranges = kw_calloc(KW_SLOT_COUNT, sizeof(*p->ranges));
    p->totals = kw_calloc(map->node_count + 1, sizeof(*p->totals));
    p->range_count = kw_api_ranges(map, p->ranges);
    for (size_t i = 0; i < p->range_count; i++) {
        const struct kw_api_range *range = &p->ranges[i];
        p->totals[range->owner].runs++;
        p->totals[range->owner].slots += (unsigned)(range->last - range->first + 1);
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        if (!node->primary && node->primary_index >= 0) p->totals[node->primary_index].replicas++;
    }
}

static void picture_deinit(struct picture *p) {
    kw_free(p->ranges);
    kw_free(p->totals);
}

static bool is_replica_of(const struct kw_map_node *node, unsigned primary) {
    return !node->primary && node->primary_index == (int)primary;
}

static void add_shard(struct kw_api_call *call, const struct picture *p, unsigned index) {
    const struct kw_map_node *node = &p->map->nodes[index];
    kw_str_resp_map(call->out, call->resp, 8);
    kw_api_pair_text(call->out, "primary", node->id);
    kw_api_pair_text(call->out, "address", kw_api_node_address(node).text);
    kw_str_resp_named_int(call->out, "epoch", (long long)node->config_epoch);
    kw_str_resp_text(call->out, "slots");
    kw_str_resp_array(call->out, p->totals[index].runs);
    for (size_t i = 0; i < p->range_count; i++) {
        if (p->ranges[i].owner != (int)index) continue;
        kw_str_resp_array(call->out, 2);
        kw_str_resp_int(call->out, p->ranges[i].first);
        kw_str_resp_int(call->out, p->ranges[i].last);
    }
    kw_str_resp_named_int(call->out, "slot_count", p->totals[index].slots);
    kw_str_resp_text(call->out, "replicas");
    kw_str_resp_array(call->out, p->totals[index].replicas);
    for (unsigned i = 0; i < p->map->node_count; i++) {
        if (!is_replica_of(&p->map->nodes[i], index)) continue;
        kw_str_resp_text(call->out, kw_api_node_address(&p->map->nodes[i]).text);
    }
    kw_str_resp_text(call->out, "warnings");
    kw_api_shard_warnings(call->api, index, call->out);
    kw_str_resp_named_int(call->out, "down", kw_failover_is_unavailable(call->api->failover, node->id));
}

void kw_api_shards(struct kw_api_call *call) {
    struct picture p;
    size_t shards = 0;
    picture_init(&p, call->api);
    for (unsigned i = 0; i < p.map->node_count; i++) shards += p.totals[i].slots > 0;
    kw_str_resp_array(call->out, shards);
    for (unsigned i = 0; i < p.map->node_count; i++) {
        if (p.totals[i].slots) add_shard(call, &p, i);
    }
    picture_deinit(&p);
}

/* Replication offset of a node, as it was told last; -1: not known now. */
static long long offset_of(const struct kw_api *api, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_probe(api->failover, node->id);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms ? probe->info.offset : -1;
}

/* What this metadata node sees of the Redis node itself. */
static void add_observed(struct kw_api_call *call, const struct kw_map *map, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_probe(call->api->failover, node->id);
    long long offset = offset_of(call->api, node), lag = -1;
    if (offset >= 0 && !node->primary && node->primary_index >= 0) {
        long long ahead = offset_of(call->api, &map->nodes[node->primary_index]);
        /* The two offsets are not read at the same moment: a replica's may be the newer one. */
        if (ahead >= 0) lag = ahead > offset ? ahead - offset : 0;
    } else if (offset >= 0 && node->primary) {
        lag = 0;
    }
    bool known = probe && (probe->health == KW_HEALTH_UP || kw_failover_is_unavailable(call->api->failover, node->id));
    kw_str_resp_named_int(call->out, "reachable", known ? probe->health == KW_HEALTH_UP : -1);
    kw_str_resp_named_int(call->out, "offset", offset);
    kw_str_resp_named_int(call->out, "lag", lag);
}

void kw_api_nodes(struct kw_api_call *call) {
    struct picture p;
    kw_observer_refresh(call->api->observer); /* `keyway-cli` asks until a node that joins or leaves has done so */
    picture_init(&p, call->api);
    kw_str_resp_array(call->out, p.map->node_count);
    for (unsigned i = 0; i < p.map->node_count; i++) {
        const struct kw_map_node *node = &p.map->nodes[i];
        bool has_primary = !node->primary && node->primary_index >= 0;
        kw_str_resp_map(call->out, call->resp, 10);
        kw_api_pair_text(call->out, "id", node->id);
        kw_api_pair_text(call->out, "address", kw_api_node_address(node).text);
        kw_api_pair_text(call->out, "role", node->primary ? "primary" : "replica");
        kw_api_pair_text(call->out, "primary", has_primary ? p.map->nodes[node->primary_index].id : "");
        kw_str_resp_named_int(call->out, "epoch", (long long)node->config_epoch);
        kw_str_resp_named_int(call->out, "slots", p.totals[i].slots);
        kw_str_resp_named_int(call->out, "failed", node->failed);
        add_observed(call, p.map, node);
    }
    picture_deinit(&p);
}

static void add_place(struct kw_str *out, const struct kw_map_node *node) {
    kw_str_resp_array(out, 3);
    kw_str_resp_text(out, node->host);
    kw_str_resp_int(out, node->port);
    kw_str_resp_text(out, node->id);
}

static void handle_slots(struct kw_api_call *call) {
    struct picture p;
    picture_init(&p, call->api);
    kw_str_resp_array(call->out, p.range_count);
    for (size_t i = 0; i < p.range_count; i++) {
        const struct kw_api_range *range = &p.ranges[i];
        unsigned owner = (unsigned)range->owner;
        kw_str_resp_array(call->out, 3 + p.totals[owner].replicas);
        kw_str_resp_int(call->out, range->first);
        kw_str_resp_int(call->out, range->last);
        add_place(call->out, &p.map->nodes[owner]);
        for (unsigned n = 0; n < p.map->node_count && p.totals[owner].replicas; n++) {
            if (is_replica_of(&p.map->nodes[n], owner)) add_place(call->out, &p.map->nodes[n]);
        }
    }
    picture_deinit(&p);
}

static void handle_map(struct kw_api_call *call) {
    struct kw_str bytes = {0};
    kw_map_encode(&bytes, kw_api_slot_map(call->api));
    kw_str_resp_bulk(call->out, bytes.data, bytes.len);
    kw_str_deinit(&bytes);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|map", 2, KW_API_READ, 0, handle_map, 0, "", "Return the slot map in binary form."},
    {"keyway|nodes", 2, KW_API_READ, 0, kw_api_nodes, 0, "", "List the Redis nodes with their roles, replication offsets and lag."},
    {"keyway|shards", 2, KW_API_READ, 0, kw_api_shards, 0, "", "List the shards and their slots."},
    {"keyway|slots", 2, KW_API_READ, 0, handle_slots, 0, "", "Return the slot map in the format of CLUSTER SLOTS."},
};
/* clang-format on */
const struct kw_api_feature kw_map_feature = {rows, KW_ARRAY_LEN(rows), 0, {0}};
