/* Sends the p99 of each sample to cluster/migration/pace.h. Between migrations, only tracks the baseline. */
#include "proxy/meta/migration_latency.h"

#include "proxy/core/worker_leader.h"

enum {
    SAMPLE_US = 250 * 1000,
    SAMPLE_REQUESTS = 200,               /* with fewer, the p99 is a single outlier */
    MIGRATION_HOLD_US = 3 * 1000 * 1000, /* bridges the gap between two windows */
};

void kw_migration_latency_tick(struct kw_migration_latency *latency, struct kw_worker *worker, size_t active) {
    uint64_t now_us = kw_worker_now_us(worker);
    if (worker->routes.any_open) latency->migrating_until_us = now_us + MIGRATION_HOLD_US;
    if (now_us - latency->sample_start_us < SAMPLE_US) return;
    struct kw_histogram times = kw_stats_all_times(&worker->stats), sample = times;
    kw_histogram_subtract(&sample, &latency->before);
    if (kw_histogram_count(&sample) < SAMPLE_REQUESTS) return;
    uint64_t wait_percent = active ? sample.sum_us * 100 / active / (now_us - latency->sample_start_us) : 0;
    latency->before = times;
    latency->sample_start_us = now_us;
    unsigned p99 = (unsigned)kw_histogram_tail_quantile_us(&sample, 0.99);
    if (now_us < latency->migrating_until_us) {
        if (wait_percent > 100) wait_percent = 100; /* pipelined requests wait concurrently */
        const unsigned report[] = {p99, latency->baseline_us, (unsigned)wait_percent};
        kw_worker_leader_notify(worker, "PACE", report, KW_ARRAY_LEN(report));
    } else {
        latency->baseline_us = latency->baseline_us ? (7 * latency->baseline_us + p99) / 8 : p99;
    }
}
