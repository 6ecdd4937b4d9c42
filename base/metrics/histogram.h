/*
 * A histogram of durations with a bucket for each power of two, so that counting takes a few instructions. An empty one
 * is all zeros. One thread.
 */
#ifndef KW_BASE_METRICS_HISTOGRAM_H
#define KW_BASE_METRICS_HISTOGRAM_H

#include <stdint.h>

enum { KW_HISTOGRAM_BUCKETS = 64 };

struct kw_histogram {
    uint64_t sum_us;
    uint64_t counts[KW_HISTOGRAM_BUCKETS]; /* [i]: shorter than 2^i microseconds, and in no bucket before */
};

static inline void kw_histogram_observe(struct kw_histogram *histogram, uint64_t us) {
    histogram->counts[63U - (unsigned)__builtin_clzll(us << 1 | 1)]++;
    histogram->sum_us += us;
}

void kw_histogram_add(struct kw_histogram *sum, const struct kw_histogram *more);
/* Leaves what was observed since `earlier` was copied from it. A count that is lower now was reset, and stays. */
void kw_histogram_subtract(struct kw_histogram *histogram, const struct kw_histogram *earlier);
uint64_t kw_histogram_count(const struct kw_histogram *histogram);

/* The quantile (0.99 for p99), interpolated within its bucket as Prometheus does it; 0 for an empty histogram. */
uint64_t kw_histogram_quantile_us(const struct kw_histogram *histogram, double quantile);
/*
 * The same for a high quantile, where durations get rarer the longer they are: as if their number fell exponentially
 * within the bucket. An even spread makes a p99 just above a power of two up to twice too high.
 */
uint64_t kw_histogram_tail_quantile_us(const struct kw_histogram *histogram, double quantile);

#endif
