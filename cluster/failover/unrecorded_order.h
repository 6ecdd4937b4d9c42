/* Finds an order that a shard obeys, although the slot map lacks it. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

/*
 * Returns true, and sets `next` to KW_DO_ACCEPT_ORDER, if a shard obeys an order that the slot map lacks. Unless that
 * is the running failover's own, the commit must also empty the shard's in-sync set, and end any failover of it.
 */
bool kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *input);
