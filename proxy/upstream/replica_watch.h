/*
 * A worker's link to a replica, on which that replica reports each of the worker's seals as soon as it has applied it
 * (link_seals.h). Without this link, the same reports arrive through the primary, but more slowly. Worker thread only.
 *
 * A primary on which scripts or transactions publish gets such a link too. It reports when their messages have reached
 * the subscribers' node (module/marks/delivery.h).
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/order/confirm.h"

struct kw_replica_watch {
    struct kw_link *link; /* borrowed; NULL: none */
    unsigned polls;       /* the KW.APPLIED calls that have no reply yet */
    uint64_t silent_us;   /* since when replies have waited without a report from it; 0: they have not */
    uint64_t retry_us;    /* no link is opened before then */
    struct kw_replica_report report;
};

/* Opens the link, unless it exists or has just failed. */
void kw_replica_watch_ensure(struct kw_node *replica);
/* Likewise for a primary that has listed itself as a member. */
void kw_replica_watch_ensure_delivery(struct kw_node *primary);
/* Replaces a link that seems dead. Call it periodically while replies wait for the replica's shard. */
void kw_replica_watch_check(struct kw_node *replica);
/* Closes the link that a node no longer needs in its role. Call it on every tick. */
void kw_replica_watch_tick(struct kw_node *node);
