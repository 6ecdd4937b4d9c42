/* Keeps the prober and the maintenance of the Redis nodes in sync with the committed map, and forecasts failovers. */
#include "base/alloc.h"
#include "raft/failover/cross_slot.h"
#include "raft/failover/internal.h"

static void remap_node_states(struct kw_failover *failover, struct kw_map *map) {
    struct kw_failover_node_state *fresh = kw_calloc(map->node_count + 1, sizeof(*fresh));
    for (unsigned i = 0; failover->map && i < failover->map->node_count; i++) {
        int at = kw_map_find(map, failover->map->nodes[i].id);
        if (at >= 0) fresh[at] = failover->node_states[i];
    }
    for (unsigned i = 0; i < map->node_count; i++) fresh[i].slots = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) fresh[map->owner[slot]].slots++;
    }
    kw_free(failover->node_states);
    kw_map_unref(failover->map);
    failover->node_states = fresh;
    failover->map = kw_map_ref(map);
}

static void update_probe_targets(struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    struct kw_probe_target *targets = kw_calloc(map->node_count + 1, sizeof(*targets));
    for (unsigned i = 0; i < map->node_count; i++) {
        targets[i] = (struct kw_probe_target){map->nodes[i].id, map->nodes[i].host, map->nodes[i].port};
    }
    kw_prober_set_targets(failover->prober, targets, map->node_count);
    kw_free(targets);
}

void kw_failover_load_map(struct kw_failover *failover) {
    struct kw_map *map = kw_meta_state_map(kw_failover_state(failover));
    if (map == failover->map) return;
    remap_node_states(failover, map);
    kw_lost_writes_prune(failover->lost_writes, map);
    bool wanted = map->node_count > 0 && !map->standalone;
    if (wanted && !failover->prober) {
        struct kw_prober_options options = {.auth = failover->options.auth,
                                            .down_after_ms = failover->options.down_after_ms,
                                            .on_update = kw_failover_on_probe,
                                            .ctx = failover};
        failover->prober = kw_prober_new(failover->loop, &options);
    } else if (!wanted && failover->prober) {
        failover->task.refs++;
        kw_prober_close(failover->prober, kw_task_unref, &failover->task);
        failover->prober = NULL;
    }
    if (failover->prober) update_probe_targets(failover);
    if (failover->is_leader) kw_maintenance_set_map(failover->maintenance, map);
}

/* The offsets were sampled at different times, so this assumes that the replicas of one history are level. */
const char *kw_failover_forecast(const struct kw_failover *failover, const char *id) {
    int primary = failover ? kw_map_find(failover->map, id) : -1;
    if (primary < 0) return NULL;
    const struct kw_map *map = failover->map;
    unsigned capacity = 1;
    for (unsigned i = 0; i < map->node_count; i++) capacity += map->nodes[i].primary_index == primary;
    struct kw_failover_node *nodes = kw_calloc(capacity, sizeof(*nodes));
    struct kw_node_info *infos = kw_calloc(capacity, sizeof(*infos));
    struct kw_failover_input shard = {
        .nodes = nodes, .count = 1, .durable = kw_durability_weakest(kw_failover_state(failover))};
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != primary || (int)i == primary) continue;
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        struct kw_node_info *info = &infos[shard.count];
        struct kw_failover_node *node = &nodes[shard.count++];
        *node = (struct kw_failover_node){.sync = map->nodes[i].sync, .history = map->nodes[i].history};
        if (!probe || probe->health != KW_HEALTH_UP || !probe->info_ms) continue;
        *info = probe->info;
        info->offset = 0;
        node->info = info;
        node->health = KW_HEALTH_UP;
        node->needs_module = kw_cross_slot_is_enabled(kw_failover_state(failover));
    }
    const char *why = kw_failover_check_replicas(&shard, 0);
    kw_free(infos);
    kw_free(nodes);
    return why;
}

void kw_failover_share_spread(const struct kw_failover *failover, const struct kw_probe *probe, bool clears,
                              uint64_t *version) {
    struct kw_ptable_item item = {.value = ""};
    if (!clears) (void)kw_meta_state_get(kw_failover_state(failover), KW_META_CONFIG, "channels-spread", &item);
    if (item.version == *version || !probe->info.has_module) return;
    char *value = kw_strndup(item.value_len ? item.value : "", item.value_len);
    const char *argv[] = {"KW.PUBSUB", "SPREAD", value};
    if (kw_failover_command(failover, probe->id, NULL, NULL, KW_ARRAY_LEN(argv), argv) == 0) *version = item.version;
    kw_free(value);
}

struct kw_maintenance *kw_failover_maintenance(const struct kw_failover *failover) {
    return failover ? failover->maintenance : NULL;
}
