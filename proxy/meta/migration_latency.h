/* Reports the latency of requests during a slot migration, so that the leader can throttle it. Worker thread only. */
#pragma once

#include "proxy/core/worker.h"

struct kw_migration_latency {
    struct kw_histogram before; /* the worker's histogram when this sample began */
    uint64_t sample_start_us;
    uint64_t migrating_until_us; /* a migration is assumed to be active until then */
    unsigned baseline_us;        /* moving average of the p99 outside migrations; 0: unknown */
};

/* Call it on every tick. `active` counts the clients that sent something in the last second or two. */
void kw_migration_latency_tick(struct kw_migration_latency *latency, struct kw_worker *worker, size_t active);
