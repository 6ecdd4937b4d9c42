/*
 * Failback keeps the primaries spread over hosts and zones. Once the cluster has been healthy and idle for an interval,
 * the leader requests the planned failover that cluster/failover/failback_choice.h chooses. That failover restarts the
 * interval, as a new leader does. Loop thread only.
 */
#ifndef KW_META_FAILOVER_FAILBACK_H
#define KW_META_FAILOVER_FAILBACK_H

#include <stdint.h>

struct kw_failover;

/* Starts zeroed. */
struct kw_failback {
    uint64_t map_version, idle_since_ms; /* the cluster has had this map, and has been healthy and idle, since then */
};

/* Starts a failback if one is due. Call it several times per second, on every metadata node. */
void kw_failback_tick(struct kw_failover *failover);

#endif
