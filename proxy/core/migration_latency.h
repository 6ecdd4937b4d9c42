/*
 * Reports client latency to the metadata leader during a slot migration, so that it can throttle the migration
 * (cluster/migration/pace.h). At other times the worker only tracks its baseline. Worker thread only.
 */
#ifndef KW_PROXY_CORE_MIGRATION_LATENCY_H
#define KW_PROXY_CORE_MIGRATION_LATENCY_H

#include "proxy/core/stats.h"

struct kw_worker;

/* Zero-initialize it. */
struct kw_migration_latency {
    struct kw_histogram before; /* the worker's histogram when this sample began */
    uint64_t sample_start_us;
    uint64_t migrating_until_us; /* a migration is assumed to be active until then */
    unsigned baseline_us;        /* moving average of the p99 outside migrations; 0: unknown */
};

/* Call a few times per second. `active` counts the clients that sent something in the last second or two. */
void kw_migration_latency_tick(struct kw_migration_latency *latency, struct kw_worker *worker, size_t active);

#endif
