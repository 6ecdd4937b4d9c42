/* A worker's slot map: the topology's owners and migrating slots, corrected by redirects. Worker thread only. */
#pragma once

#include "proxy/core/worker.h"

/* Applies a new topology: updates owners and migrating slots, and closes links to failed nodes. */
void kw_routing_table_set_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Record a redirect: the slot has a new owner, or is migrating (open). */
void kw_routing_table_on_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node);
void kw_routing_table_mark_open(struct kw_worker *worker, unsigned slot);
/* Clears the migration marks that no topology has confirmed in time. */
void kw_routing_table_expire_open(struct kw_worker *worker);

static inline bool kw_routing_table_is_open(const struct kw_worker *worker, unsigned slot) {
    return (worker->routes.open_slots[slot / 64] >> (slot % 64)) & 1U;
}

/* Returns true if some slot is migrating, or the metadata service may open one at any time. */
bool kw_routing_table_may_migrate(const struct kw_worker *worker);
