/*
 * Deadlines for commands that must not take effect late. A command can be delayed in the network, or in the socket of a
 * frozen node, until the cluster has changed. It is therefore wrapped in a script that checks a deadline against the
 * node's clock (lua/scripts/deadline.lua).
 */
#pragma once

#include "base/clock.h"
#include "cluster/nodes/failure_detector.h"

/* Returns the time `ms` from now on the node's clock, in microseconds. Errs early if its replies are slow. */
static inline long long kw_deadline_us(const struct kw_probe *probe, unsigned ms) {
    if (!probe->info.time_us) return INT64_MAX;
    return probe->clock_ahead_us + (long long)(kw_clock_ms() + ms) * 1000;
}
