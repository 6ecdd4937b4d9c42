/* Chooses the link for each request: first the node, then the kind of link that the request needs. */
#include "proxy/request/route/route.h"

#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/route/replica_read.h"
#include "proxy/settings/settings.h"
#include "proxy/upstream/link.h"

/* Returns true if a replica may serve the request. A read that a replica has rejected goes to the primary. */
static inline bool replica_may_read(const struct kw_worker *worker, const struct kw_request *req) {
    if (KW_LIKELY(kw_server_limits(worker->server)->read_from == KW_READ_PRIMARY)) return false;
    if (req->attempt.target || req->order.retries > 0 || req->plan.flags & KW_REQF_STRICT) return false;
    return kw_request_is_read(req) && req->plan.slot >= 0;
}

/* Returns the first responsive primary, otherwise one that has not failed, preferably a connected one. */
static struct kw_node *any_primary(struct kw_worker *worker) {
    struct kw_node *found = NULL;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (!node->serves_slots || node->failed) continue;
        if (kw_node_is_responsive(node)) return node;
        if (!found || (found->failures > 0 && node->failures == 0)) found = node;
    }
    return found;
}

bool kw_route_is_untested(struct kw_worker *worker) {
    const struct kw_node *node = any_primary(worker);
    return node && kw_node_is_idle(node) && kw_node_is_responsive(node);
}

/* A client's requests without a slot stay in order, because each follows the previous one while that is in flight. */
static KW_NOINLINE struct kw_node *keyless_node(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_request *previous = req->order.prev;
    while (previous && previous->plan.slot >= 0) previous = previous->order.prev;
    if (!previous || previous->attempt.target || !kw_request_has_link(previous)) return any_primary(worker);
    struct kw_node *node = previous->attempt.link->node;
    return node ? node : any_primary(worker);
}

static KW_INLINE struct kw_node *node_of(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = req->attempt.target;
    if (KW_LIKELY(!node)) {
        node = KW_LIKELY(req->plan.slot >= 0) ? kw_worker_owner(worker, (unsigned)req->plan.slot)
                                              : keyless_node(worker, req);
    } else if (req->plan.flags & KW_REQF_SHARD) {
        /* A request for a shard follows it to its new primary. */
        while (node->successor) node = node->successor;
    }
    /* A frozen node still accepts connections, but requests would hang there. Wait for its successor. */
    return node && node->failed ? NULL : node;
}

static KW_INLINE bool must_wait(struct kw_node *node, const struct kw_request *req) {
    return KW_UNLIKELY(node->busy.since_us) && !kw_node_busy_may_send(node, req);
}

struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = node_of(worker, req);
    return node && must_wait(node, req) ? NULL : node;
}

bool kw_route_reply_outage(struct kw_worker *worker, struct kw_request *req) {
    struct kw_str error = {0};
    const struct kw_node *node = node_of(worker, req);
    bool is_down = kw_node_outage_explain(worker, node ? node : kw_request_node(worker, req), req->plan.slot, &error);
    if (is_down) kw_request_reply_text(worker, req, error.data, error.len);
    kw_str_deinit(&error);
    return is_down;
}

static bool is_open_to(const struct kw_link *link, const struct kw_node *node) {
    return link && link->node == node && !kw_link_is_closing(link);
}

/* The slow path, for requests that cannot use just any shared or replica link. */
static KW_NOINLINE struct kw_link *special_link(struct kw_node *node, const struct kw_request *req,
                                                struct kw_link *prefer) {
    if (req->plan.flags & KW_REQF_PUBLISH && !kw_features.may_publish(node->worker, req)) return NULL;
    if (req->plan.flags & KW_REQF_ADMIN) {
        return kw_link_pool_pick_for(node, req, KW_LINK_ADMIN, KW_LINK_ADMIN3);
    }
    struct kw_link *link;
    if (req->pipeline->tracking && kw_features.tracking_route(req, node, &link)) return link;
    if (is_open_to(prefer, node) && !prefer->owner) return prefer;
    return kw_link_pool_pick_for(node, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}

KW_INLINE struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req,
                                        struct kw_link *prefer) {
    struct kw_node *node = node_of(worker, req);
    if (KW_UNLIKELY(!node)) return NULL;
    if (must_wait(node, req) && !replica_may_read(worker, req)) return NULL;
    if (req->plan.flags & KW_REQF_DURABLE && !kw_durable_may_send(node, req->plan.durability)) return NULL;
    const uint32_t special = KW_REQF_ADMIN | KW_REQF_PUBLISH;
    if (KW_UNLIKELY(req->plan.flags & special || req->pipeline->tracking || prefer)) {
        return special_link(node, req, prefer);
    }
    return replica_may_read(worker, req) ? kw_replica_read_link(node, req)
                                         : kw_link_pool_pick_for(node, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}
