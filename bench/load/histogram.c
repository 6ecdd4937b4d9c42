/*
 * Log-linear buckets, as in HdrHistogram (http://hdrhistogram.org). Each power of two has 128 equal sub-buckets, and
 * values below 128 are exact.
 */
#include "bench/load/histogram.h"

#include <math.h>

enum { SUB_BUCKETS = 1 << LOAD_HISTOGRAM_BITS };

static unsigned bucket_of(uint64_t value) {
    if (value < SUB_BUCKETS) return (unsigned)value;
    unsigned shift = 63U - (unsigned)__builtin_clzll(value) - LOAD_HISTOGRAM_BITS;
    return (shift << LOAD_HISTOGRAM_BITS) + (unsigned)(value >> shift);
}

/* Returns the highest value in the bucket. */
static uint64_t bucket_edge(unsigned bucket) {
    if (bucket < SUB_BUCKETS) return bucket;
    unsigned shift = (bucket >> LOAD_HISTOGRAM_BITS) - 1;
    uint64_t lead = bucket - ((uint64_t)shift << LOAD_HISTOGRAM_BITS);
    return ((lead + 1) << shift) - 1;
}

void load_histogram_add(struct load_histogram *histogram, uint64_t value) {
    histogram->count[bucket_of(value)]++;
    histogram->total++;
    if (value > histogram->max) histogram->max = value;
}

uint64_t load_histogram_quantile(const struct load_histogram *histogram, double quantile) {
    uint64_t wanted = (uint64_t)ceil((double)histogram->total * quantile);
    uint64_t seen = 0;
    for (unsigned i = 0; i < LOAD_HISTOGRAM_BUCKETS && histogram->total > 0; i++) {
        seen += histogram->count[i];
        if (seen < wanted || seen == 0) continue;
        uint64_t edge = bucket_edge(i);
        return edge < histogram->max ? edge : histogram->max;
    }
    return histogram->max;
}
