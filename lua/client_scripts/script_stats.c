/* Keeps the latencies in a histogram with four buckets for each power of two. */
#include "lua/client_scripts/script_stats.h"

enum { FIRST_US = 8, STEPS = 4 };

static unsigned bucket_of(uint64_t us) {
    if (us < FIRST_US) return 0;
    unsigned power = 63U - (unsigned)__builtin_clzll(us);
    unsigned bucket = (power - 3) * STEPS + (unsigned)(us >> (power - 2) & 3) + 1;
    return bucket < KW_SCRIPT_BUCKETS ? bucket : KW_SCRIPT_BUCKETS - 1;
}

/* Returns the longest duration that falls into this bucket. */
static uint64_t bucket_max_us(unsigned bucket) {
    KW_ASSERT(bucket < KW_SCRIPT_BUCKETS);
    if (bucket == 0) return FIRST_US - 1;
    unsigned power = (bucket - 1) / STEPS + 3, step = (bucket - 1) % STEPS;
    return (UINT64_C(1) << power) + ((uint64_t)(step + 1) << (power - 2)) - 1;
}

void kw_script_stats_record(struct kw_script_stats *stats, uint64_t us, bool failed) {
    stats->calls++;
    stats->errors += failed;
    stats->total_us += us;
    if (us > stats->max_us) stats->max_us = us;
    stats->buckets[bucket_of(us)]++;
}

void kw_script_stats_add(struct kw_script_stats *sum, const struct kw_script_stats *from) {
    sum->calls += from->calls;
    sum->errors += from->errors;
    sum->total_us += from->total_us;
    if (from->max_us > sum->max_us) sum->max_us = from->max_us;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS; i++) sum->buckets[i] += from->buckets[i];
}

uint64_t kw_script_stats_quantile(const struct kw_script_stats *stats, double quantile) {
    KW_ASSERT(quantile >= 0 && quantile <= 1);
    double cumulative = 0, wanted = quantile * (double)stats->calls;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS - 1; i++) {
        cumulative += stats->buckets[i];
        if (stats->buckets[i] && cumulative >= wanted)
            return bucket_max_us(i) < stats->max_us ? bucket_max_us(i) : stats->max_us;
    }
    return stats->max_us;
}
