/*
 * Estimates how many seconds of writes a replica lacks. Every metadata node tracks this, so that the estimate survives
 * the loss of a host that had both a primary and the leader.
 */
#include "base/clock.h"
#include "cluster/failover/witness.h"
#include "meta/failover/internal.h"

enum { SERVING_MS = 1500 }; /* a node that serves replies to INFO more often */

/* A node that was already down when this process first saw it may have served until then. */
void kw_failover_data_age_track_serving(struct kw_failover *failover) {
    uint64_t now = kw_clock_ms(), wall_ms = kw_clock_wall_us() / 1000;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        bool serves = probe && probe->health == KW_HEALTH_UP && probe->info_ms + SERVING_MS > now &&
                      !probe->info.loading && !kw_node_info_is_fenced(&probe->info);
        if (serves || !failover->node_states[i].served_ms)
            failover->node_states[i].served_ms = wall_ms + KW_FAILOVER_TICK_MS;
    }
}

/* A restarted primary keeps the history of its previous process, which is the one that its replicas have. */
void kw_failover_data_age_track_writes(struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = failover->map->nodes[i].primary ? kw_failover_node_probe_at(failover, i) : NULL;
        if (!probe || !probe->info_ms || kw_node_info_is_replica(&probe->info)) continue;
        if (probe->info.loading || probe->info.lease == KW_LEASE_WAITING) continue;
        kw_write_history_add(&failover->node_states[i].writes, &probe->info, probe->info_ms);
    }
}

/* Returns the newest sample of its primary's writes that the replica has reached, or NULL. */
static const struct kw_write_sample *find_sample(const struct kw_failover *failover, unsigned index) {
    int primary = failover->map->nodes[index].primary_index;
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (primary < 0 || !probe || !probe->info_ms) return NULL;
    return kw_write_history_find(&failover->node_states[primary].writes, &probe->info);
}

uint64_t kw_failover_data_age_complete_until_ms(const struct kw_failover *failover, unsigned index) {
    const struct kw_write_sample *sample = find_sample(failover, index);
    if (!sample) return failover->map->nodes[index].left_ms;
    return kw_clock_wall_us() / 1000 - (kw_clock_ms() - sample->at_ms);
}

/* Returns true if the node may have less now than when it left the in-sync set. */
static bool may_have_lost_data(const struct kw_node_info *info) {
    if (kw_witness_is_valid(info)) return false;
    return info->loading || info->keys == 0 || !info->aof_enabled || info->aof_stale || info->aof_offset < 0;
}

long long kw_failover_data_age_ms(const struct kw_failover *failover, const char *id) {
    int index = failover ? kw_map_find(failover->map, id) : -1;
    if (index < 0 || failover->map->nodes[index].primary_index < 0) return -1;
    const struct kw_failover_node_state *primary = &failover->node_states[failover->map->nodes[index].primary_index];
    const struct kw_write_sample *sample = find_sample(failover, (unsigned)index);
    if (sample) return (long long)(primary->writes.samples[0].at_ms - sample->at_ms);
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)index);
    uint64_t left_ms = failover->map->nodes[index].left_ms;
    if (!left_ms || (probe && probe->info_ms && may_have_lost_data(&probe->info))) return -1;
    uint64_t served_ms = primary->served_ms ? primary->served_ms : kw_clock_wall_us() / 1000;
    return served_ms > left_ms ? (long long)(served_ms - left_ms) : 1;
}
