/* The figures about a Redis node that KEYWAY NODES and the status pages share. Thread-safe. */
#pragma once

#include <stdio.h>

#include "base/str.h"
#include "cluster/nodes/headroom.h"
#include "cluster/nodes/node_info.h"

struct kw_node_progress {
    char text[64];
};

/* Returns text like "42%, about 3 min left". It is empty if `info` is NULL, or the node is not loading its data. */
static inline struct kw_node_progress kw_node_usage_loading(const struct kw_node_info *info) {
    struct kw_node_progress progress = {""};
    if (!info || !info->loading) return progress;
    if (info->load.total_bytes <= 0) return (struct kw_node_progress){"progress unknown"};
    /* The server's estimate is meaningless until it has read some data. */
    if (info->load.percent <= 0) return (struct kw_node_progress){"0%"};
    long long left_s = info->load.left_s > 0 ? info->load.left_s : 1;
    if (left_s < 120)
        (void)snprintf(progress.text, sizeof(progress.text), "%lld%%, about %llds left", info->load.percent, left_s);
    else
        (void)snprintf(progress.text, sizeof(progress.text), "%lld%%, about %lld min left", info->load.percent,
                       left_s / 60);
    return progress;
}

enum { KW_NODE_USAGE_FIELDS = 12 };

/* Appends that many map entries. If `info` is NULL, the numbers are -1, and the flags are 0. */
static inline void kw_node_usage_print(const struct kw_node_info *info, const struct kw_cpu_meter *cpu,
                                       struct kw_str *out) {
    kw_str_resp_named_int(out, "memory", info ? info->used_memory : -1);
    kw_str_resp_named_int(out, "maxmemory", info ? info->maxmemory : -1);
    kw_str_resp_named_int(out, "key_count", info ? info->keys : -1);
    kw_str_resp_named_int(out, "evicted_keys", info ? info->removals.evicted : -1);
    kw_str_resp_named_text(out, "server", !info ? "" : info->valkey[0] ? "Valkey" : "Redis");
    kw_str_resp_named_text(out, "version", !info ? "" : info->valkey[0] ? info->valkey : info->redis);
    kw_str_resp_named_text(out, "loading", kw_node_usage_loading(info).text);
    kw_str_resp_named_int(out, "cpu_percent", info ? kw_headroom_cpu_percent(cpu) : -1);
    kw_str_resp_named_int(out, "disk_free", info && kw_node_info_knows_disk(info) ? info->disk.free_bytes : -1);
    kw_str_resp_named_int(out, "memory_high", info && kw_headroom_lacks_memory(info));
    kw_str_resp_named_int(out, "cpu_high", info && kw_headroom_lacks_cpu(info, cpu));
    kw_str_resp_named_int(out, "disk_low", info && kw_headroom_lacks_disk(info));
}
