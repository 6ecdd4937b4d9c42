/* A latency histogram with power-of-two buckets, for cheap recording. Zero-initialize it. Not thread-safe. */
#pragma once

#include "base/base.h"

enum { KW_HISTOGRAM_BUCKETS = 64 };

struct kw_histogram {
    uint64_t sum_us;
    uint64_t counts[KW_HISTOGRAM_BUCKETS]; /* [i] counts [2^(i-1), 2^i) microseconds; [0] counts 0 */
};

static inline void kw_histogram_observe(struct kw_histogram *histogram, uint64_t us) {
    histogram->counts[63U - (unsigned)__builtin_clzll(us << 1 | 1)]++;
    histogram->sum_us += us;
}

void kw_histogram_add(struct kw_histogram *sum, const struct kw_histogram *other);
/* Subtracts an earlier snapshot. A count that has decreased was reset in between, and is left unchanged. */
void kw_histogram_subtract(struct kw_histogram *histogram, const struct kw_histogram *earlier);
uint64_t kw_histogram_count(const struct kw_histogram *histogram);

/* Returns a quantile (0.99 for p99), interpolated linearly within its bucket as in Prometheus, or 0 if empty. */
uint64_t kw_histogram_quantile_us(const struct kw_histogram *histogram, double quantile);
/*
 * Returns a tail quantile, assuming exponential decay within the bucket. Linear interpolation overestimates a p99 just
 * above a power of two by up to a factor of two.
 */
uint64_t kw_histogram_tail_quantile_us(const struct kw_histogram *histogram, double quantile);
