/* See move_latency.h. */
#include "proxy/thread/move_latency.h"

#include <string.h>

#include "proxy/thread/leader.h"
#include "proxy/thread/worker.h"

enum {
    SAMPLE_US = 250 * 1000,
    SAMPLE_REQUESTS = 200,       /* the p99 of fewer is one request's bad luck */
    MOVING_US = 3 * 1000 * 1000, /* no slot is open between two windows */
    BUCKETS = 28,                /* up to two minutes */
};

/* Bucket i has the times from 2^(i-1) up to 2^i microseconds, which are taken as spread evenly. */
static unsigned p99_us(const uint64_t *counts, uint64_t total) {
    uint64_t slower = total / 100;
    unsigned i = BUCKETS - 1;
    for (; i > 0 && counts[i] <= slower; i--) slower -= counts[i];
    return i ? (unsigned)((1ULL << i) - (slower << (i - 1)) / counts[i]) : 1;
}

void kw_move_latency_tick(struct kw_worker *worker) {
    struct kw_move_latency *latency = &worker->move_latency;
    const uint64_t *times = worker->stats.times;
    uint64_t now_us = kw_worker_now_us(worker), counts[BUCKETS], total = 0;
    if (worker->any_open) latency->moving_until_us = now_us + MOVING_US;
    if (now_us - latency->began_us < SAMPLE_US) return;
    for (unsigned i = 0; i < BUCKETS; i++) {
        if (times[i] < latency->before[i]) latency->before[i] = 0; /* CONFIG RESETSTAT */
        counts[i] = times[i] - latency->before[i];
        total += counts[i];
    }
    if (total < SAMPLE_REQUESTS) return;
    memcpy(latency->before, times, sizeof(latency->before));
    latency->began_us = now_us;
    unsigned p99 = p99_us(counts, total);
    if (now_us < latency->moving_until_us) {
        kw_worker_leader_tell(worker, "PACE", p99, latency->quiet_us);
    } else {
        latency->quiet_us = latency->quiet_us ? (7 * latency->quiet_us + p99) / 8 : p99;
    }
}
