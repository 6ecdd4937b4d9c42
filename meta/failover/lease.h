/* Keeps the leases and orders on the Redis nodes in line with the committed map. Leader only, on the loop thread. */
#pragma once

#include "meta/failover/shards.h"

/* Finds the nodes whose leases differ from the map, and corrects them after a quorum read. */
void kw_failover_lease_review(struct kw_failover *failover, const struct kw_failover_shards *shards, uint64_t now);

/* The lease that the committed map requires of a primary. */
struct kw_failover_lease {
    int members;  /* the number of its replicas that are in sync or joining */
    uint32_t tag; /* the primary reports this in INFO once it has that lease */
};
struct kw_failover_lease kw_failover_lease_wanted(const struct kw_map *map, const struct kw_failover_shards *shards,
                                                  int primary);

/* Gives the chosen replica the term and the members that it will have as a primary. Call it just before TAKEOVER. */
void kw_failover_lease_prepare(const struct kw_failover *failover);
