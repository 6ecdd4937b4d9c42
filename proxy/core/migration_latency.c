/* See migration_latency.h. */
#include "proxy/core/migration_latency.h"

#include "base/base.h"
#include "proxy/core/leader.h"
#include "proxy/core/worker.h"

enum {
    SAMPLE_US = 250 * 1000,
    SAMPLE_REQUESTS = 200,       /* the p99 of fewer is one request's bad luck */
    MOVING_US = 3 * 1000 * 1000, /* no slot is open between two windows */
};

void kw_move_latency_tick(struct kw_move_latency *latency, struct kw_worker *worker, size_t active) {
    uint64_t now_us = kw_worker_now_us(worker);
    if (worker->routes.any_open) latency->moving_until_us = now_us + MOVING_US;
    if (now_us - latency->began_us < SAMPLE_US) return;
    struct kw_histogram times = kw_stats_all_times(&worker->stats), sample = times;
    kw_histogram_subtract(&sample, &latency->before);
    if (kw_histogram_count(&sample) < SAMPLE_REQUESTS) return;
    uint64_t waiting = active ? sample.sum_us * 100 / active / (now_us - latency->began_us) : 0;
    latency->before = times;
    latency->began_us = now_us;
    unsigned p99 = (unsigned)kw_histogram_tail_quantile_us(&sample, 0.99);
    if (now_us < latency->moving_until_us) {
        if (waiting > 100) waiting = 100; /* the requests of a pipeline wait at the same time */
        const unsigned report[] = {p99, latency->quiet_us, (unsigned)waiting};
        kw_worker_leader_tell(worker, "PACE", report, KW_ARRAY_LEN(report));
    } else {
        latency->quiet_us = latency->quiet_us ? (7 * latency->quiet_us + p99) / 8 : p99;
    }
}
