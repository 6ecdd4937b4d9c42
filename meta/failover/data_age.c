/*
 * Estimates how many seconds of writes a replica lacks. Every metadata node tracks this, so that the estimate survives
 * the loss of a host that had both a primary and the leader.
 */
#include "base/clock.h"
#include "cluster/failover/witness.h"
#include "meta/failover/internal.h"

enum { SERVING_MS = 1500 }; /* a node that serves replies to INFO more often */

static bool was_seen_serving(const struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (!probe || probe->health != KW_HEALTH_UP) return false;
    if (probe->info_ms + SERVING_MS <= now) return false;
    return !probe->info.loading && !kw_node_info_is_fenced(&probe->info);
}

/* A node that was already down when this process first saw it may have served until then. */
void kw_failover_data_age_track_serving(struct kw_failover *failover) {
    uint64_t now = kw_clock_ms();
    uint64_t next_tick_wall_ms = kw_clock_wall_us() / 1000 + KW_FAILOVER_TICK_MS;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        uint64_t *served_ms = &failover->node_states[i].served_ms;
        if (!*served_ms || was_seen_serving(failover, i, now)) *served_ms = next_tick_wall_ms;
    }
}

/* A restarted primary keeps the history of its previous process, which is the one that its replicas have. */
void kw_failover_data_age_track_writes(struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (!failover->map->nodes[i].primary) continue;

        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        if (!probe || !probe->info_ms) continue;
        if (kw_node_info_is_replica(&probe->info)) continue;
        if (probe->info.loading || probe->info.lease == KW_LEASE_WAITING) continue;
        kw_write_history_add(&failover->node_states[i].writes, &probe->info, probe->info_ms);
    }
}

/* Returns the newest sample of its primary's writes that the replica has reached, or NULL. */
static const struct kw_write_sample *find_sample(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_node_info *info = kw_failover_node_info(failover, node->id);
    if (node->primary_index < 0 || !info) return NULL;
    return kw_write_history_find(&failover->node_states[node->primary_index].writes, info);
}

uint64_t kw_failover_data_age_complete_until_ms(const struct kw_failover *failover, unsigned index) {
    const struct kw_write_sample *sample = find_sample(failover, index);
    if (!sample) return failover->map->nodes[index].left_ms;
    return kw_clock_wall_us() / 1000 - (kw_clock_ms() - sample->at_ms);
}

/* Returns true if the node may have less now than when it left the in-sync set. */
static bool may_have_lost_data(const struct kw_node_info *info) {
    if (kw_witness_is_valid(info)) return false;
    if (info->loading || info->keys == 0) return true;

    /* It has only what it has loaded from disk. */
    if (!info->aof_enabled) return true;
    return info->aof_stale || info->aof_offset < 0;
}

long long kw_failover_data_age_ms(const struct kw_failover *failover, const char *id) {
    int index = kw_failover_node_index(failover, id);
    if (index < 0) return -1;
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->primary_index < 0) return -1;

    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    const struct kw_write_sample *sample = find_sample(failover, (unsigned)index);
    if (sample) return (long long)(primary->writes.samples[0].at_ms - sample->at_ms);

    /* Without a sample, count from the time at which the replica left the in-sync set. */
    if (!node->left_ms) return -1;
    const struct kw_node_info *info = kw_failover_node_info(failover, id);
    if (info && may_have_lost_data(info)) return -1;

    uint64_t served_ms = primary->served_ms ? primary->served_ms : kw_clock_wall_us() / 1000;
    if (served_ms <= node->left_ms) return 1; /* 0 would mean that it is known to have every write */
    return (long long)(served_ms - node->left_ms);
}
