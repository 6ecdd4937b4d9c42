/* A worker's slot map: the topology's owners and migrating slots, corrected by redirects. Worker thread only. */
#pragma once

#include "proxy/core/worker.h"

/* Applies a new topology: updates owners and migrating slots, closes links to failed nodes, and schedules passes. */
void kw_routing_table_set_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Records that a redirect has shown the slot's new owner. */
void kw_routing_table_on_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node);
/* Clears the migration marks that no topology has confirmed in time. */
void kw_routing_table_expire_open(struct kw_worker *worker);

/* Returns true if some slot is migrating, or the metadata service may open one at any time. */
bool kw_routing_table_may_migrate(const struct kw_worker *worker);

/* The text of the error, after its code, for a broadcast that could not reach every shard. */
#define KW_MISSED_SHARD                                                                                                \
    "The command missed a shard, because another node now has its primary's address. Try again when it is back."
