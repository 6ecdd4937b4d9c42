/*
 * Chooses the planned failover that spreads the primaries more evenly over hosts and zones. No I/O; thread-safe.
 *
 * The spread is the sum of the squared numbers of primaries per host, and then per zone. Each move lowers it, so moves
 * end and never undo each other. Hosts come first, because primaries on one host also share its CPU and network.
 */
#pragma once

#include "base/arg.h"

struct kw_failback_settings {
    long long interval_s; /* 0 disables failback */
    char *zones;          /* see kw_placement_zones_valid() */
};

struct kw_placement_node {
    const char *host; /* borrowed */
    int primary;      /* index of its shard's primary, which may be itself; -1 if it is not in a shard with slots */
    bool eligible;    /* a replica that may be promoted */
};

struct kw_placement_move {
    unsigned from, to;             /* node indexes */
    bool for_zones;                /* it improves only the spread over zones */
    unsigned from_count, to_count; /* primaries on their hosts before the move, or in their zones if `for_zones` */
};

/* Returns true if `zones` is a list of ZONE=PATTERN, separated by spaces. A pattern is a glob that matches hosts. */
bool kw_placement_zones_valid(const char *zones);

/*
 * Finds the move that improves the spread most. Returns false if none improves it. A host is in the zone of the first
 * pattern in `zones` that matches it. The hosts that match none form one more zone.
 */
bool kw_placement_choose(struct kw_placement_move *move, const struct kw_placement_node *nodes, unsigned count,
                         const char *zones);
