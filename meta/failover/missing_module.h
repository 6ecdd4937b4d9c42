/*
 * Finds the Redis nodes that run without the Keyway module. keyway-cli attaches a cluster only if every node has it,
 * but a node can restart without it. Such a node ignores locks, so it is reported, and is not promoted or given slots.
 *
 * Runs on the event loop's thread. `failover` may be NULL.
 */
#ifndef KW_META_FAILOVER_MISSING_MODULE_H
#define KW_META_FAILOVER_MISSING_MODULE_H

#include <stdbool.h>

#include "meta/failover/failover.h"

/* Returns true if Redis node `id` is known to run without the module. */
bool kw_failover_lacks_module(const struct kw_failover *failover, const char *id);

/* Returns the number of Redis nodes that are known to run without the module. */
unsigned kw_failover_count_without_module(const struct kw_failover *failover);

#endif
