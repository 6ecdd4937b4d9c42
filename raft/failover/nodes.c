/* See failover.h. Keeps the prober and the maintenance of the Redis nodes in step with the committed map. */
#include "base/alloc.h"
#include "raft/failover/internal.h"

static void keep_memories(struct kw_failover *failover, struct kw_map *map) {
    struct kw_failover_memory *fresh = kw_calloc(map->node_count + 1, sizeof(*fresh));
    for (unsigned i = 0; failover->map && i < failover->map->node_count; i++) {
        int at = kw_map_find(map, failover->map->nodes[i].id);
        if (at >= 0) fresh[at] = failover->memories[i];
    }
    for (unsigned i = 0; i < map->node_count; i++) fresh[i].slots = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) fresh[map->owner[slot]].slots++;
    }
    kw_free(failover->memories);
    kw_map_unref(failover->map);
    failover->memories = fresh;
    failover->map = kw_map_ref(map);
}

static void follow_nodes(struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    struct kw_probe_target *targets = kw_calloc(map->node_count + 1, sizeof(*targets));
    for (unsigned i = 0; i < map->node_count; i++) {
        targets[i] = (struct kw_probe_target){map->nodes[i].id, map->nodes[i].host, map->nodes[i].port};
    }
    kw_prober_follow(failover->prober, targets, map->node_count);
    kw_free(targets);
}

void kw_failover_take_map(struct kw_failover *failover) {
    struct kw_map *map = kw_meta_state_map(kw_failover_state(failover));
    if (map == failover->map) return;
    keep_memories(failover, map);
    kw_lost_keep(failover->lost, map);
    bool wanted = map->node_count > 0 && !map->standalone;
    if (wanted && !failover->prober) {
        struct kw_prober_options options = {.auth = failover->options.auth,
                                            .down_after_ms = failover->options.down_after_ms,
                                            .on_news = kw_failover_news,
                                            .ctx = failover};
        failover->prober = kw_prober_new(failover->loop, &options);
    } else if (!wanted && failover->prober) {
        failover->task.refs++;
        kw_prober_close(failover->prober, kw_task_unref, &failover->task);
        failover->prober = NULL;
    }
    if (failover->prober) follow_nodes(failover);
    if (failover->leads) kw_tender_follow(failover->tender, map);
}

struct kw_tender *kw_failover_tender(const struct kw_failover *failover) {
    return failover ? failover->tender : NULL;
}
