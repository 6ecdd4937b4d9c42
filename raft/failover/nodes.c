/* See failover.h: the Redis nodes that the map has are watched, have the settings that they need, and follow whom they
 * should. */

#include "base/alloc.h"
#include "raft/failover/internal.h"
#include "raft/failover/maintenance.h"
#include "raft/failover/rejoin.h"
#include "raft/leader/handover.h"

enum { ASTRAY_MS = 1000 };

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

/*
 * Watches a replaced primary until it is a replica of its own shard. Returns the primary of that shard while it follows
 * another one; else -1.
 */
static int way_home(struct kw_failover *failover, unsigned index) {
    struct kw_failover_memory *memory = &failover->memories[index];
    const struct kw_map *map = failover->map;
    int home = kw_handover_primary(map, memory->successor), follows = map->nodes[index].primary_index;
    if (home < 0 || memory->slots > 0 || kw_rejoin_has_copy(failover->prober, map, index, (unsigned)home)) {
        memory->successor[0] = '\0';
        memory->misled = false;
        return -1;
    }
    return follows >= 0 && follows != home && follows != (int)index ? home : -1;
}

/* Where what was lost is to be kept, people decide what becomes of the node's data. */
void kw_failover_bring_back(struct kw_failover *failover, uint64_t now) {
    bool free = failover->leads && failover->prober && kw_failover_enabled(failover) && !failover->op_version;
    for (unsigned i = 0; free && i < failover->map->node_count; i++) {
        struct kw_failover_memory *memory = &failover->memories[i];
        int home = memory->successor[0] ? way_home(failover, i) : -1;
        if (home < 0 && !kw_rejoin_is_astray(failover->prober, failover->map, i)) {
            kw_tender_report(failover->tender, failover->map->nodes[i].id, KW_PROBLEM_REJOIN, NULL);
            memory->astray_ms = 0;
        } else if (!memory->astray_ms) {
            memory->astray_ms = now;
        } else if (now - memory->astray_ms >= ASTRAY_MS && home >= 0) {
            memory->astray_ms = now;
            memory->misled = true;
            kw_rejoin_turn(failover->prober, failover->tender, failover->map, i, (unsigned)home);
        } else if (now - memory->astray_ms >= ASTRAY_MS && !*failover->options.keep_lost) {
            memory->astray_ms = now;
            kw_rejoin(failover->prober, failover->tender, failover->map, i);
        }
    }
}
