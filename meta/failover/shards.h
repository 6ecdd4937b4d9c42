/*
 * Groups the nodes of the map by shard, and decides whether a shard needs a lease and an order. in_sync.c and lease.c
 * must agree on that. Nodes are identified by their index in `failover->map`. Loop thread only.
 */
#pragma once

#include "meta/failover/internal.h"

/* The replicas of every primary, as linked lists in the order of the map. -1 ends a list. */
struct kw_failover_shards {
    int *first; /* owned; for each primary, its first replica */
    int *next;  /* in the same allocation; for each replica, the next one of its shard */
};

void kw_failover_shards_init(struct kw_failover_shards *shards, const struct kw_map *map);
void kw_failover_shards_deinit(struct kw_failover_shards *shards);

/* Returns true if a failover relies on the shard's in-sync set and leases, so that they must stay as they are. */
bool kw_failover_shards_is_failing_over(const struct kw_failover *failover, int primary);
/* Returns true if the primary should serve only while it has a lease. */
bool kw_failover_shards_wants_lease(const struct kw_failover *failover, const struct kw_failover_shards *shards,
                                    int primary);
/* Returns true if an order should decide the shard's roles, and false if gossip should. */
bool kw_failover_shards_wants_order(const struct kw_failover *failover, const struct kw_failover_shards *shards,
                                    int primary);
