/* Routes a request to its slot's owner, a replica, or the target of a redirect. */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/worker.h"

/* Returns true if a request without a slot would go to a node that has been idle, so a stall would not have shown. */
bool kw_route_is_untested(struct kw_worker *worker);

/* Returns the link for a request, or NULL if no node is available. Uses `prefer` if it leads to the right node. */
struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req, struct kw_link *prefer);

/* Returns the node for a request that needs a private link, or NULL if none is available. */
struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req);
/* Sets the reply of a request that did not run, and returns true, if its shard has no serving primary. */
bool kw_route_reply_outage(struct kw_worker *worker, struct kw_request *req);
