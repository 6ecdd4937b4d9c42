/*
 * Updates the shard registry with each slot map, and derives the events about shards, nodes and failovers. A failover
 * is recognized by its result, a shard with a new primary, so those that Redis Cluster performs are recorded too.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "cluster/restore.h"
#include "cluster/topology/shard_ids.h"
#include "meta/history/state/history_internal.h"
#include "meta/state/drained_hosts.h"
#include "meta/state/operations.h"

struct numbered_map {
    const struct kw_map *map;
    unsigned *ids; /* owned; shard IDs by node index */
};

/* ---- shard IDs */

static unsigned *assign_ids(const struct kw_meta_state *state, const struct kw_map *map, struct kw_str *updated) {
    struct kw_shard_node *nodes = kw_calloc(map->node_count + 1, sizeof(*nodes));
    for (unsigned i = 0; i < map->node_count; i++)
        nodes[i] = (struct kw_shard_node){map->nodes[i].id, map->nodes[i].primary_index};
    unsigned *ids = kw_shard_ids_assign(&(struct kw_shard_layout){nodes, map->node_count, map->owner},
                                        kw_meta_state_value(state, KW_META_CLUSTER, KW_SHARD_REGISTRY_KEY), updated);
    kw_free(nodes);
    return ids;
}

unsigned *kw_history_map_shard_ids(const struct kw_meta_state *state) {
    return assign_ids(state, state->map, NULL);
}

/* The registry outlives a detach, so that the same cluster gets its IDs back. The caller frees the result. */
static unsigned *register_shards(struct kw_meta_state *state, const struct kw_map *map) {
    struct kw_str registry = {0};
    unsigned *ids = assign_ids(state, map, &registry);
    if (map->node_count > 0) {
        kw_pages_table_put(state->tables[KW_META_CLUSTER], KW_SHARD_REGISTRY_KEY, strlen(KW_SHARD_REGISTRY_KEY),
                           registry.data, registry.len, state->clock);
    }
    kw_str_deinit(&registry);
    return ids;
}

/* Returns the ID of the shard whose primary the node is, or 0. */
static unsigned shard_led_by(const struct numbered_map *numbered, unsigned node) {
    return numbered->map->nodes[node].primary ? numbered->ids[node] : 0;
}

/* Returns the index of the shard's primary, or -1. */
static int find_primary(const struct numbered_map *numbered, unsigned shard) {
    for (unsigned i = 0; i < numbered->map->node_count; i++) {
        if (shard_led_by(numbered, i) == shard) return (int)i;
    }
    return -1;
}

/* ---- events */

static struct kw_arg format_address(char out[KW_TOPO_ADDR_SIZE], const struct kw_map_node *node) {
    snprintf(out, KW_TOPO_ADDR_SIZE, strchr(node->host, ':') ? "[%s]:%u" : "%s:%u", node->host, node->port & 0xffffU);
    return kw_arg_of(out);
}

/* Appends the event with the address of `node` as its subject, and that of `before` (may be NULL). */
static void append_for_node(struct kw_meta_state *state, struct kw_event event, const struct kw_map_node *node,
                            const struct kw_map_node *before) {
    char address[KW_TOPO_ADDR_SIZE], old_address[KW_TOPO_ADDR_SIZE];
    event.subject = format_address(address, node);
    if (before) event.before = format_address(old_address, before);
    kw_history_append(state, &event);
}

/* The record of a failover still exists when its slot map is written, even in the same GROUP. */
static unsigned failover_outcome(const struct kw_meta_state *state, const struct kw_map_node *old_primary) {
    struct kw_failover_op op;
    return kw_operations_read_failover(state, old_primary->id, &op) ? op.reason : KW_FAILOVER_EXTERNAL;
}

static void compare_node(struct kw_meta_state *state, const struct numbered_map *old, const struct numbered_map *fresh,
                         unsigned index) {
    const struct kw_map_node *node = &fresh->map->nodes[index];
    int old_index = kw_map_find(old->map, node->id);
    unsigned shard = fresh->ids[index], old_shard = old_index >= 0 ? old->ids[old_index] : 0;
    if (old_index < 0) append_for_node(state, (struct kw_event){.type = KW_EVENT_NODE_ADDED}, node, NULL);
    if (!node->primary && shard && shard != old_shard)
        append_for_node(state, (struct kw_event){.type = KW_EVENT_REPLICA_ADDED, .shard = shard}, node, NULL);
    if (old_index < 0) return;
    const struct kw_map_node *before = &old->map->nodes[old_index];
    struct kw_event event = {.type = KW_EVENT_NODE_MOVED, .shard = shard ? shard : old_shard};
    if (node->port != before->port || strcmp(node->host, before->host) != 0)
        append_for_node(state, event, node, before);
    event.type = node->failed ? KW_EVENT_NODE_FAILED : KW_EVENT_NODE_RECOVERED;
    /* A failover marks the old primary too, but the next map can clear that mark until Redis Cluster agrees. */
    if (node->failed == before->failed || (node->failed && failover_outcome(state, node) != KW_FAILOVER_EXTERNAL))
        return;
    if (kw_history_set_failed(state, node->id, node->failed)) append_for_node(state, event, node, NULL);
}

static void compare_shard(struct kw_meta_state *state, const struct numbered_map *old,
                          const struct kw_map_node *primary, unsigned shard) {
    int old_index = find_primary(old, shard);
    if (old_index < 0) {
        append_for_node(state, (struct kw_event){.type = KW_EVENT_SHARD_ADDED, .shard = shard}, primary, NULL);
        return;
    }
    const struct kw_map_node *before = &old->map->nodes[old_index];
    if (strcmp(before->id, primary->id) == 0) return;
    unsigned outcome = failover_outcome(state, before);
    struct kw_event event = {.type = KW_EVENT_FAILOVER_COMPLETED, .shard = shard, .numbers = {outcome}};
    append_for_node(state, event, primary, before);
    kw_history_count_failover(state, shard, outcome);
}

static void compare_maps(struct kw_meta_state *state, const struct numbered_map *old,
                         const struct numbered_map *fresh) {
    for (unsigned i = 0; i < fresh->map->node_count; i++) {
        if (shard_led_by(fresh, i)) compare_shard(state, old, &fresh->map->nodes[i], fresh->ids[i]);
    }
    for (unsigned i = 0; i < fresh->map->node_count; i++) compare_node(state, old, fresh, i);
    for (unsigned i = 0; i < old->map->node_count; i++) {
        const struct kw_map_node *node = &old->map->nodes[i];
        unsigned shard = old->ids[i];
        if (kw_map_find(fresh->map, node->id) < 0) {
            append_for_node(state, (struct kw_event){.type = KW_EVENT_NODE_REMOVED, .shard = shard}, node, NULL);
            kw_history_set_failed(state, node->id, false);
        }
        if (!shard_led_by(old, i) || find_primary(fresh, shard) >= 0) continue;
        kw_history_append(state, &(struct kw_event){.type = KW_EVENT_SHARD_REMOVED, .shard = shard});
        kw_history_forget_shard(state, shard);
    }
}

/* Failover counts, a pause, drains and the time of a backup must not carry over to another cluster. */
static void on_detached(struct kw_meta_state *state, const struct numbered_map *old) {
    for (unsigned i = 0; i < old->map->node_count; i++) {
        kw_history_forget_shard(state, old->ids[i]);
        kw_history_set_failed(state, old->map->nodes[i].id, false);
    }
    kw_pages_table_delete(state->tables[KW_META_CLUSTER], KW_FAILOVER_PAUSE_KEY, strlen(KW_FAILOVER_PAUSE_KEY));
    kw_pages_table_delete(state->tables[KW_META_CLUSTER], KW_DRAINED_HOSTS_KEY, strlen(KW_DRAINED_HOSTS_KEY));
    kw_pages_table_delete(state->tables[KW_META_FAMILIES], KW_BACKUP_TIME_KEY, strlen(KW_BACKUP_TIME_KEY));
    kw_history_append(state, &(struct kw_event){.type = KW_EVENT_CLUSTER_DETACHED});
}

static void on_attached(struct kw_meta_state *state, const struct numbered_map *fresh) {
    struct kw_event event = {.type = KW_EVENT_CLUSTER_ATTACHED, .numbers = {0, fresh->map->node_count}};
    for (unsigned i = 0; i < fresh->map->node_count; i++) event.numbers[0] += shard_led_by(fresh, i) != 0;
    kw_history_append(state, &event);
}

void kw_history_map_on_change(struct kw_meta_state *state, const struct kw_map *map) {
    struct numbered_map old = {state->map, kw_history_map_shard_ids(state)};
    struct numbered_map fresh = {map, register_shards(state, map)};
    if (kw_map_shares_a_node(old.map, map)) {
        compare_maps(state, &old, &fresh);
    } else {
        if (old.map->node_count > 0) on_detached(state, &old);
        if (map->node_count > 0) on_attached(state, &fresh);
    }
    kw_free(old.ids);
    kw_free(fresh.ids);
}

void kw_history_map_on_failover(struct kw_meta_state *state, const struct kw_failover_op *before,
                                const struct kw_failover_op *after) {
    const struct kw_failover_op *op = after ? after : before;
    if (!op || (before && after)) return;
    int primary = kw_map_find(state->map, op->from);
    /* A failover that completes has already replaced the primary in the slot map. */
    if (!kw_map_owns_slots(state->map, primary)) return;
    unsigned *ids = kw_history_map_shard_ids(state);
    struct kw_event event = {.type = after ? KW_EVENT_FAILOVER_STARTED : KW_EVENT_FAILOVER_ABORTED,
                             .shard = ids[primary],
                             .numbers = {op->reason, kw_drained_hosts_cause(state, state->map->nodes[primary].host)}};
    append_for_node(state, event, &state->map->nodes[primary], NULL);
    if (!after) kw_history_count_failover(state, event.shard, KW_FAILOVER_ABORTED);
    kw_free(ids);
}
