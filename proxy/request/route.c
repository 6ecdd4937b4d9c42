/* See route.h. What a new topology means for a worker is in slots.c. */
#include "proxy/request/route.h"

#include "base/base.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable.h"
#include "proxy/request/functions.h"
#include "proxy/settings.h"
#include "proxy/upstream/upstream.h"

static struct kw_node *any_primary(struct kw_worker *worker) {
    struct kw_node *found = NULL;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (!node->serves_slots || node->failed) continue;
        if (!found || (found->failures > 0 && node->failures == 0)) found = node;
    }
    return found;
}

/* What is meant for a shard follows it to its new primary. */
static struct kw_node *target_of(const struct kw_request *req) {
    struct kw_node *node = req->target;
    while (node && req->flags & KW_REQF_SHARD && node->successor) node = node->successor;
    return node;
}

static struct kw_node *node_of(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = target_of(req);
    if (!node) node = req->slot >= 0 ? kw_worker_owner(worker, (unsigned)req->slot) : any_primary(worker);
    /* A frozen node still accepts connections, but requests would be stuck there: they wait for its successor. */
    return node && node->failed ? NULL : node;
}

static bool must_wait(struct kw_node *node, const struct kw_request *req) {
    return KW_UNLIKELY(node->busy.since_us) && !kw_node_busy_lets(node, req);
}

struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = node_of(worker, req);
    return node && must_wait(node, req) ? NULL : node;
}

/* A node that refused a connection is tried again when its pause is over, like any other. */
static bool usable(const struct kw_node *node) {
    return !node->failed && (node->failures == 0 || kw_worker_now_us(node->worker) >= node->connect_not_before_us);
}

/* The nearest replica; NULL when none is known to be nearer than the primary. */
static struct kw_node *pick_nearest(struct kw_node *primary) {
    struct kw_node *best = NULL;
    uint64_t best_us = UINT64_MAX, us;
    if (usable(primary) && kw_rtt_known(primary, &us)) best_us = us;
    for (unsigned i = 0; i < primary->replica_count; i++) {
        struct kw_node *node = primary->replicas[i];
        if (!usable(node) || !kw_rtt_known(node, &us) || us >= best_us) continue;
        best = node;
        best_us = us;
    }
    return best;
}

/*
 * The replica that a read of this primary goes to; NULL when none will do. Replicas take turns, but the calls of one
 * HSCAN all need the same, by whichever proxy they come: its cursor is good at one process only.
 */
static struct kw_node *pick_replica(struct kw_node *primary, int read_from, const struct kw_request *req) {
    bool stays = req->flags & KW_REQF_RUN;
    if (read_from == KW_READ_NEAREST && !stays) return pick_nearest(primary);
    for (unsigned i = 0; i < primary->replica_count; i++) {
        unsigned at = ((stays ? (unsigned)req->slot : primary->link_turn) + i) % primary->replica_count;
        struct kw_node *node = primary->replicas[at];
        if (!usable(node)) continue;
        if (!stays) primary->link_turn = at + 1;
        return node;
    }
    return NULL;
}

static struct kw_link *shared_link(struct kw_node *node, const struct kw_request *req) {
    return kw_link_pick(node, req->flags & KW_REQF_RESP3 ? KW_LINK_SHARED3 : KW_LINK_SHARED, req->pipeline->id);
}

static struct kw_link *read_link(struct kw_worker *worker, struct kw_node *primary, const struct kw_request *req) {
    int read_from = kw_server_limits(worker->server)->read_from;
    struct kw_node *replica = pick_replica(primary, read_from, req);
    if (replica) {
        enum kw_link_kind kind = req->flags & KW_REQF_RESP3 ? KW_LINK_REPLICA3 : KW_LINK_REPLICA;
        struct kw_link *link = kw_link_pick(replica, kind, req->pipeline->id);
        if (link) return link;
    }
    if (read_from == KW_READ_REPLICA && primary->replica_count > 0) return NULL;
    return shared_link(primary, req);
}

/* A read that a replica refused goes to the primary. */
static bool may_read_replica(const struct kw_worker *worker, const struct kw_request *req) {
    return KW_UNLIKELY(kw_server_limits(worker->server)->read_from != KW_READ_PRIMARY) && !req->target &&
           (req->flags & KW_REQF_READONLY) && req->slot >= 0 && req->attempts == 0;
}

/* Reads take a link for durable writes only behind one of their client. */
static struct kw_link *durable_link(struct kw_node *node, const struct kw_request *req, struct kw_link *prefer) {
    struct kw_link *link = prefer;
    if (!prefer || prefer->node != node || prefer->closing || !kw_link_is_durable(prefer)) {
        link = kw_link_pick(node, req->flags & KW_REQF_RESP3 ? KW_LINK_DURABLE3 : KW_LINK_DURABLE, req->pipeline->id);
    }
    return link && req->flags & KW_REQF_DURABLE && kw_confirm_is_stuck(link, req->replicas) ? NULL : link;
}

/* Whatever does not just take a shared link, or a replica for a read. */
static struct kw_link *unusual_link(struct kw_node *node, const struct kw_request *req, struct kw_link *prefer) {
    if (req->flags & KW_REQF_DURABLE && !kw_durable_may_go(req, node)) return NULL;
    if (req->flags & KW_REQF_FCALL && !kw_functions_ready(node)) return NULL;
    if (req->flags & KW_REQF_ADMIN) {
        return kw_link_pick(node, req->flags & KW_REQF_RESP3 ? KW_LINK_ADMIN3 : KW_LINK_ADMIN, req->pipeline->id);
    }
    if (req->pipeline->tracking) return kw_pipeline_client.own_link(req->pipeline, node);
    if (req->flags & KW_REQF_DURABLE || (prefer && kw_link_is_durable(prefer))) return durable_link(node, req, prefer);
    return prefer && prefer->node == node && !prefer->closing ? prefer : shared_link(node, req);
}

struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req, struct kw_link *prefer) {
    struct kw_node *node = node_of(worker, req);
    if (KW_UNLIKELY(!node)) return NULL;
    if (must_wait(node, req) && !may_read_replica(worker, req)) return NULL;
    const uint32_t unusual = KW_REQF_ADMIN | KW_REQF_DURABLE | KW_REQF_FCALL;
    if (KW_UNLIKELY(req->flags & unusual || req->pipeline->tracking || prefer)) {
        return unusual_link(node, req, prefer);
    }
    return may_read_replica(worker, req) ? read_link(worker, node, req) : shared_link(node, req);
}
