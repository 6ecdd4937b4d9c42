/*
 * Durable writes: with the setting "durable" N, or that of a family, a client gets the reply to a write only when N
 * replicas have it. The
 * node's reply is kept in the request, whose state is REPLICATING, until the WAIT behind it has been answered (see
 * upstream/confirm.h). If fewer replicas answer in time, the reply becomes -INDOUBT. Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_DURABLE_H
#define KW_PROXY_REQUEST_DURABLE_H

#include <stdbool.h>
#include <stddef.h>

#include "proxy/core/server.h"
#include "proxy/core/worker.h"

struct kw_link;
struct kw_node;
struct kw_pipeline;
struct kw_request;

/* Whether the setting is on, or was when requests were last marked. */
static inline bool kw_durable_matters(const struct kw_worker *worker) {
    return (kw_server_limits(worker->server)->durable | worker->routes.durable) != 0;
}

/*
 * A request is about to be dispatched for the first time: marks it if it writes. Durable writes and reads have links of
 * their own, on which one could overtake the other. So what comes behind a durable write takes its kind of link, which
 * this function returns (NULL: there is none), and a durable write behind reads waits for a pass.
 */
struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req);

/* Marks a write for which so many replicas are wanted, or as many as the setting says, if these are more. */
void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req, unsigned replicas);

/* Returns true if failovers protect a write that `replicas` replicas have: see kw_durability_weakest(). */
static inline bool kw_durable_is_recorded(const struct kw_worker *worker, unsigned replicas) {
    unsigned recorded = worker->server->durable_recorded;
    return !worker->server->follow || (recorded && recorded <= replicas);
}

/* Whether a durable write may go to the node: it has enough replicas by the topology, and is not about to be replaced.
 */
bool kw_durable_may_go(const struct kw_request *req, const struct kw_node *node);
/* Whether no durable write is under way to a node that is leaving. */
bool kw_durable_is_settled(const struct kw_worker *worker);
/* The same for the node of a request, and it has been so for a while: the write is to be refused. */
bool kw_durable_refuses(struct kw_worker *worker, const struct kw_request *req);
/* Replies -NOREPLICAS to a write that was not sent. False: replicas are not the reason. */
bool kw_durable_reply_refused(struct kw_worker *worker, struct kw_request *req);

/*
 * Returns true if the node's reply to a durable write must wait for the replicas. That includes most errors: BUSYGROUP
 * reveals an earlier write, and a script can fail after it has written. Only rejections are independent of the data.
 */
bool kw_durable_needs_replicas(const struct kw_link *link, const struct kw_request *req);
/* The node has answered a durable write, which has left pipeline->active: its reply waits for the replicas. */
void kw_durable_answered(struct kw_link *link, struct kw_request *req);
/* Completes the writes that wait for the link's replicas. See kw_link_user.confirmed. */
void kw_durable_confirmed(struct kw_link *link, size_t count, const char *doubt);
/* The link is lost before that. */
void kw_durable_lost(struct kw_link *link, const char *why);
/* The client has left before that. The request stays the caller's. */
void kw_durable_release(struct kw_worker *worker, struct kw_request *req);

#endif
