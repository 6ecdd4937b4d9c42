/* Only the main thread counts as CPU usage, because it runs every command, and so limits the shard. */
#include "cluster/nodes/headroom.h"

#include <string.h>

enum {
    WINDOW_US = 10 * 1000 * 1000,
    SPAN_MIN_US = 200 * 1000, /* the kernel may count CPU time in ticks of 10 ms */
    GAP_MAX_US = 60 * 1000 * 1000,
    CACHE_EXPIRING_PERCENT = 90,
    DISK_RESERVE_PERCENT = 10,
    DISK_RESERVE_MAX_BYTES = 1024 * 1024 * 1024,
};

void kw_headroom_sample_cpu(struct kw_cpu_meter *meter, const struct kw_node_info *info) {
    struct kw_cpu_sample sample = {info->time_us, info->cpu_us};
    if (sample.time_us <= 0 || sample.used_us <= 0) {
        *meter = (struct kw_cpu_meter){0};
        return;
    }

    long long gap_us = sample.time_us - meter->last.time_us;
    bool is_same_process = strcmp(meter->run_id, info->run_id) == 0;
    if (!is_same_process || gap_us < 0 || gap_us > GAP_MAX_US) {
        memcpy(meter->run_id, info->run_id, sizeof(meter->run_id));
        meter->first = sample;
        meter->next_first = sample;
    } else if (sample.time_us - meter->next_first.time_us >= WINDOW_US) {
        meter->first = meter->next_first;
        meter->next_first = sample;
    }
    meter->last = sample;
}

static long long span_us(const struct kw_cpu_meter *meter) {
    return meter->last.time_us - meter->first.time_us;
}

long long kw_headroom_cpu_percent(const struct kw_cpu_meter *meter) {
    long long used_us = meter->last.used_us - meter->first.used_us;
    if (span_us(meter) < SPAN_MIN_US || used_us < 0) return -1;
    return used_us < span_us(meter) ? used_us * 100 / span_us(meter) : 100;
}

static bool reaches_percent(long long part, long long total, int percent) {
    return (double)part * 100 >= (double)total * percent;
}

/* A volatile policy evicts only keys with a TTL. Once the other keys fill the node, it rejects writes. */
bool kw_headroom_is_cache(const struct kw_node_info *info) {
    const char *policy = info->removals.policy;
    if (kw_starts_with(policy, strlen(policy), "allkeys-")) return true;
    if (!kw_starts_with(policy, strlen(policy), "volatile-")) return false;
    return reaches_percent(info->removals.expiring_keys, info->keys, CACHE_EXPIRING_PERCENT);
}

bool kw_headroom_lacks_memory(const struct kw_node_info *info) {
    if (kw_node_info_is_replica(info) || kw_headroom_is_cache(info)) return false;
    return info->maxmemory > 0 && reaches_percent(info->used_memory, info->maxmemory, KW_HEADROOM_PERCENT);
}

/* Neither a short burst nor loading the data is a reason to add a shard. */
bool kw_headroom_lacks_cpu(const struct kw_node_info *info, const struct kw_cpu_meter *meter) {
    if (kw_node_info_is_replica(info) || info->loading) return false;
    return span_us(meter) >= WINDOW_US && kw_headroom_cpu_percent(meter) >= KW_HEADROOM_PERCENT;
}

/* A snapshot, a rewrite of the append-only file and a full synchronization each write a copy before deleting one. */
bool kw_headroom_lacks_disk(const struct kw_node_info *info) {
    if (!kw_node_info_knows_disk(info)) return false;
    long long reserve_bytes = info->disk.total_bytes / 100 * DISK_RESERVE_PERCENT;
    if (reserve_bytes > DISK_RESERVE_MAX_BYTES) reserve_bytes = DISK_RESERVE_MAX_BYTES;
    return info->disk.free_bytes < reserve_bytes || info->disk.free_bytes - reserve_bytes < info->used_memory;
}
