/* The call counts and latencies of a script or function on one worker. Not thread-safe. */
#pragma once

#include "base/base.h"

enum { KW_SCRIPT_BUCKETS = 96 }; /* four per power of two, starting at 8 us */

struct kw_script_stats {
    uint64_t calls, errors;
    uint64_t total_us, max_us;
    uint64_t shards;   /* bitmap of the nodes it ran on, by node number modulo 64 */
    uint64_t reported; /* `calls` at the last report: see proxy/scripting/registry.c */
    uint32_t buckets[KW_SCRIPT_BUCKETS];
};

void kw_script_stats_record(struct kw_script_stats *stats, uint64_t us, bool failed);
/* Adds `from` to `sum`. */
void kw_script_stats_add(struct kw_script_stats *sum, const struct kw_script_stats *from);
/* Returns a latency quantile in microseconds; 1 is the maximum. Bucketing overestimates it by up to 25%. */
uint64_t kw_script_stats_quantile(const struct kw_script_stats *stats, double quantile);
