/* Routes a request to its slot's owner, a replica, or the target of a redirect. */
#ifndef KW_PROXY_REQUEST_ROUTE_H
#define KW_PROXY_REQUEST_ROUTE_H

struct kw_worker;
struct kw_request;
struct kw_link;
struct kw_node;

/* Returns the link for a request, or NULL if no node is available. Uses `prefer` if it leads to the right node. */
struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req, struct kw_link *prefer);

/* Returns the node for a request that needs a private link, or NULL if none is available. */
struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req);

#endif
