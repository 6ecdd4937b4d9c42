/*
 * A library of functions is loaded at every shard, but a node may come without any: a new shard, or a primary that was
 * restarted without its data. When such a node does not know a function, it gets the libraries of another shard, and
 * the function is called again. Its client notices nothing. A transaction cannot be sent again, so its node is asked
 * for its libraries before the first one. Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_FUNCTIONS_H
#define KW_PROXY_REQUEST_FUNCTIONS_H

#include <stdbool.h>

struct kw_link;
struct kw_node;
struct kw_request;

/* The node has answered `req` that there is no such function. True: the request is parked; false: the client gets it.
 */
bool kw_functions_missing(struct kw_link *link, struct kw_request *req);
/* Whether the node is known to have what other shards have. If not, it is asked, and parked requests are tried again
 * then.
 */
bool kw_functions_ready(struct kw_node *node);

#endif
