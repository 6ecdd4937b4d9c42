/* Picks a replica round-robin or by round-trip time, and falls back to the primary where `read-from` allows it. */
#include "proxy/request/route/replica_read.h"

#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/settings/settings.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/rtt.h"

/* A node that refused a connection is usable again once its backoff expires. */
static bool usable(const struct kw_node *node) {
    return !node->failed && (node->failures == 0 || kw_worker_now_us(node->worker) >= node->connect_not_before_us);
}

/* Returns the nearest replica, or NULL if none is known to be nearer than the primary. */
static struct kw_node *pick_nearest(struct kw_node *primary) {
    struct kw_node *best = NULL;
    uint64_t best_us = UINT64_MAX, us;
    if (usable(primary) && kw_rtt_get(primary, &us)) best_us = us;
    for (unsigned i = 0; i < primary->replica_count; i++) {
        struct kw_node *node = primary->replicas[i];
        if (!usable(node) || !kw_rtt_get(node, &us) || us >= best_us) continue;
        best = node;
        best_us = us;
    }
    return best;
}

/*
 * Returns a usable replica, or NULL. Selection is round-robin, except that HSCAN and similar commands choose by slot,
 * on every proxy, because their cursor is valid in only one process.
 */
static struct kw_node *pick_replica(struct kw_node *primary, int read_from, const struct kw_request *req) {
    KW_ASSERT(kw_request_is_read(req) && req->plan.slot >= 0);
    bool sticky = req->plan.flags & KW_REQF_RUN;
    if (read_from == KW_READ_NEAREST && !sticky) return pick_nearest(primary);
    for (unsigned i = 0; i < primary->replica_count; i++) {
        unsigned at = ((sticky ? (unsigned)req->plan.slot : primary->next_replica) + i) % primary->replica_count;
        struct kw_node *node = primary->replicas[at];
        if (!usable(node)) continue;
        if (!sticky) primary->next_replica = at + 1;
        return node;
    }
    return NULL;
}

struct kw_link *kw_replica_read_link(struct kw_node *primary, const struct kw_request *req) {
    int read_from = kw_server_limits(primary->worker->server)->read_from;
    struct kw_node *replica = pick_replica(primary, read_from, req);
    struct kw_link *link = replica ? kw_link_pool_pick_for(replica, req, KW_LINK_REPLICA, KW_LINK_REPLICA3) : NULL;
    if (link ? kw_family_check_replica(link) : read_from == KW_READ_REPLICA && primary->replica_count > 0) return link;
    return kw_link_pool_pick_for(primary, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}
