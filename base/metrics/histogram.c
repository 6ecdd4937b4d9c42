/* Histogram arithmetic and quantile estimation. */
#include "base/metrics/histogram.h"

#include <math.h>

void kw_histogram_add(struct kw_histogram *sum, const struct kw_histogram *other) {
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) sum->counts[i] += other->counts[i];
    sum->sum_us += other->sum_us;
}

void kw_histogram_subtract(struct kw_histogram *histogram, const struct kw_histogram *earlier) {
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) {
        if (histogram->counts[i] >= earlier->counts[i]) histogram->counts[i] -= earlier->counts[i];
    }
    if (histogram->sum_us >= earlier->sum_us) histogram->sum_us -= earlier->sum_us;
}

uint64_t kw_histogram_count(const struct kw_histogram *histogram) {
    uint64_t count = 0;
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) count += histogram->counts[i];
    return count;
}

uint64_t kw_histogram_quantile_us(const struct kw_histogram *histogram, double quantile) {
    double rank = quantile * (double)kw_histogram_count(histogram);
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) {
        double in_bucket = (double)histogram->counts[i];
        uint64_t lower_us = (UINT64_C(1) << i) / 2; /* also the width of the bucket */
        if (in_bucket > 0 && rank <= in_bucket) return lower_us + (uint64_t)((double)lower_us * rank / in_bucket);
        rank -= in_bucket;
    }
    return 0;
}

uint64_t kw_histogram_tail_quantile_us(const struct kw_histogram *histogram, double quantile) {
    /* Sample counts above the bucket's lower edge and above the quantile, each plus 0.5 to avoid log(0). */
    double from = (double)kw_histogram_count(histogram) + 0.5, beyond = (1 - quantile) * (from - 0.5) + 0.5;
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) {
        double above = from - (double)histogram->counts[i];
        uint64_t lower_us = (UINT64_C(1) << i) / 2;
        if (above < from && above <= beyond)
            return lower_us + (uint64_t)((double)lower_us * log(from / beyond) / log(from / above));
        from = above;
    }
    return 0;
}
