/* A fixed-size latency histogram with a relative error below 1%. A zeroed struct is empty. No operation can fail. */
#pragma once

#include <stdint.h>

enum { LOAD_HISTOGRAM_BITS = 7, LOAD_HISTOGRAM_BUCKETS = (64 - LOAD_HISTOGRAM_BITS + 1) << LOAD_HISTOGRAM_BITS };

struct load_histogram {
    uint64_t total;
    uint64_t max; /* exact */
    uint64_t count[LOAD_HISTOGRAM_BUCKETS];
};

void load_histogram_add(struct load_histogram *histogram, uint64_t value);

/* Returns the upper bound of the bucket that holds `quantile` (0 to 1), or 0 if there are no samples. */
uint64_t load_histogram_quantile(const struct load_histogram *histogram, double quantile);
