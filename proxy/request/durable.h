/*
 * Durable writes. With `durable N`, set globally or for a key family, a write is acknowledged only after N replicas
 * have it. confirmation.h holds its reply until then. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* Returns true if `durable` is on, or was when the last request was marked. */
static inline bool kw_durable_is_active(const struct kw_worker *worker) {
    return (kw_server_limits(worker->server)->durable | worker->routes.durable) != 0;
}

/*
 * Marks a new write as durable if req->replicas or the setting requires it. Durable writes and reads use separate links
 * and could overtake each other. So a request after a durable write reuses its link, which this returns (otherwise
 * NULL), and a durable write after reads waits for a pass.
 */
struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req);

/* Requires `replicas` acknowledgments for the write, or the `durable` setting if that is higher. */
void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req, unsigned replicas);

/* Returns true if failovers protect a write that `replicas` replicas have: see kw_failover_policy_weakest_durability().
 */
static inline bool kw_durable_is_recorded(const struct kw_worker *worker, unsigned replicas) {
    unsigned recorded = worker->server->durable_recorded;
    return !worker->server->meta_sync || (recorded && recorded <= replicas);
}

/* Returns true if the node has enough replicas for the write and is not about to be replaced. */
bool kw_durable_may_send(const struct kw_request *req, const struct kw_node *node);
/* Returns the node that a planned failover is replacing, or NULL. Only one failover runs at a time. */
const struct kw_node *kw_durable_leaving_node(const struct kw_worker *worker);
/* Returns true if no durable write is in flight to a node that is being replaced. */
bool kw_durable_is_settled(const struct kw_worker *worker);
/* Returns true if the request's node has lacked replicas for long enough that the write must be rejected. */
bool kw_durable_must_reject(struct kw_worker *worker, const struct kw_request *req);
/* Sets a -NOREPLICAS reply for a write that was not sent. Returns false if replicas are not the cause. */
bool kw_durable_reply_noreplicas(struct kw_worker *worker, struct kw_request *req);

/*
 * Returns true if a request may follow the ASK that it got on this link. Otherwise, this node must become its `target`.
 * The key may be missing here because of a deletion that the replicas lack, and after a failover, its old value would
 * replace the write. So a durable write follows only its second ASK, once the WAIT after the first has succeeded.
 */
bool kw_durable_may_ask(struct kw_link *link, const struct kw_request *req);
