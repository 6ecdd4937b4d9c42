/*
 * Decides whether a Redis node is running out of memory, CPU or disk space. `status`, `doctor` and the status pages
 * share these rules, and deploy/monitoring/alerts.yml repeats them. No I/O.
 */
#pragma once

#include "cluster/nodes/node_info.h"

/* Two-thirds of the memory or of a core. The slot migration to a new shard needs the rest. */
enum { KW_HEADROOM_PERCENT = 67 };

struct kw_cpu_sample {
    long long time_us, used_us;
};

/* Averages the CPU usage of a node's main thread over the last 10 to 20 seconds. Start with zeros. */
struct kw_cpu_meter {
    char run_id[KW_RUN_ID_LEN + 1];
    struct kw_cpu_sample first, next_first, last;
};

/* Adds a sample. The meter starts over for another process, and after a long time without samples. */
void kw_headroom_sample_cpu(struct kw_cpu_meter *meter, const struct kw_node_info *info);
/* Returns the usage in percent of one core, or -1 if there are too few samples. */
long long kw_headroom_cpu_percent(const struct kw_cpu_meter *meter);

/* Returns true if the node can evict nearly all of its keys, so that it is meant to be full. */
bool kw_headroom_is_cache(const struct kw_node_info *info);

/* These return true if the node is a primary that calls for another shard. */
bool kw_headroom_lacks_memory(const struct kw_node_info *info);
bool kw_headroom_lacks_cpu(const struct kw_node_info *info, const struct kw_cpu_meter *meter);
/* Returns true if the node's disk is known to have too little space for another copy of its data. */
bool kw_headroom_lacks_disk(const struct kw_node_info *info);
