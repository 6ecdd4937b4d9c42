/*
 * Commands that must not take effect late. A command may wait in the socket of a frozen node, or on the way, until the
 * cluster has changed. So it is sent in a script that compares the node's own clock with the time given here. See
 * lua/scripts/deadline.lua.
 */
#ifndef KW_RAFT_LEADER_EXPIRY_H
#define KW_RAFT_LEADER_EXPIRY_H

#include <stdint.h>

#include "base/clock.h"
#include "cluster/topology/prober.h"

/* The time of the node's clock, in microseconds, that is `ms` from now. A little early, if its INFO was slow. */
static inline long long kw_expiry_us(const struct kw_probe *probe, unsigned ms) {
    if (!probe->info.time_us) return INT64_MAX;
    return probe->info.time_us + (long long)(kw_clock_ms() - probe->told_ms + ms) * 1000;
}

#endif
