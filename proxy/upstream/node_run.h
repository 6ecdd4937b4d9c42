/*
 * Which process of a node a link is connected to. A cursor of SCAN is good at the process that gave it, and at no
 * other: after a restart the node has its address and its id still, but another run_id.
 *
 * Worker's thread.
 */
#ifndef KW_PROXY_UPSTREAM_NODE_RUN_H
#define KW_PROXY_UPSTREAM_NODE_RUN_H

struct kw_link;

/*
 * Has the node asked for its run_id, once for each link. The answer is in link->run before what is sent next is
 * answered; 0 there means that the node was too busy to say. 0 or KW_ENOMEM.
 */
int kw_node_run_ask(struct kw_link *link);

#endif
