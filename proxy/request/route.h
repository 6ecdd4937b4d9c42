/* Routes a request to its slot's owner, a replica, or the target of a redirect. */
#ifndef KW_PROXY_REQUEST_ROUTE_H
#define KW_PROXY_REQUEST_ROUTE_H

#include "proxy/core/worker.h"

struct kw_link;
struct kw_node;
struct kw_request;
struct kw_worker;

/* Returns true if a request without a slot would go to a node that has been idle, so a stall would not have shown. */
bool kw_route_is_untested(struct kw_worker *worker);

/* Returns the link for a request, or NULL if no node is available. Uses `prefer` if it leads to the right node. */
struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req, struct kw_link *prefer);

/* Returns the node for a request that needs a private link, or NULL if none is available. */
struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req);
/* Sets the reply of a request that did not run, and returns true, if its shard has no serving primary. */
bool kw_route_reply_outage(struct kw_worker *worker, struct kw_request *req);

/* Pings the nodes that are due, if `read-from` is nearest. Call it about ten times per second. */
void kw_rtt_tick(struct kw_worker *worker);

/*
 * Pings the node if it may have suspended a borrowed link. While it replies, the suspended command and its client's
 * later ones do not time out. Call it about ten times per second, with `request-timeout`.
 */
void kw_rtt_extend_timeouts(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);

/* ---- The slot map */

/* A worker's slot map: the topology's owners and migrating slots, corrected by redirects. Worker thread only. */

/* Applies a new topology: updates owners and migrating slots, and closes links to failed nodes. */
void kw_slots_set_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Record a redirect: the slot has a new owner, or is migrating (open). */
void kw_slots_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node);
void kw_slots_open(struct kw_worker *worker, unsigned slot);
/* Clears the migration marks that no topology has confirmed in time. */
void kw_slots_expire_open(struct kw_worker *worker);

static inline bool kw_slots_is_open(const struct kw_worker *worker, unsigned slot) {
    return (worker->routes.open_slots[slot / 64] >> (slot % 64)) & 1U;
}

#endif
