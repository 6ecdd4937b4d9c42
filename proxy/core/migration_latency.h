/*
 * While slots move, a worker reports how long its clients wait to the leader of the metadata service, which sets the
 * pace by it (cluster/migration/pace.h). At other times it only remembers what is usual. Thread of the worker.
 */
#ifndef KW_PROXY_CORE_MIGRATION_LATENCY_H
#define KW_PROXY_CORE_MIGRATION_LATENCY_H

#include "proxy/core/stats.h"

struct kw_worker;

/* All zeros at first. */
struct kw_move_latency {
    struct kw_histogram before; /* the worker's histogram when this sample began */
    uint64_t began_us;
    uint64_t moving_until_us; /* a slot was seen open a short time before */
    unsigned quiet_us;        /* moving average of the p99 while no slot moved; 0: not known */
};

/* To be called a few times a second. `active`: clients that have sent something in the last second or two. */
void kw_move_latency_tick(struct kw_move_latency *latency, struct kw_worker *worker, size_t active);

#endif
