/*
 * Durable writes. `durable` can be set for the proxy, for a key family and for an ACL user. A write is acknowledged
 * only after it satisfies all three (cluster/durability.h). confirmation.h holds its reply until then. Worker thread
 * only.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/level.h"

/* Returns true if `durable` is on, or was when the last request was marked. */
static inline bool kw_durable_is_active(const struct kw_worker *worker) {
    return worker->routes.durable || kw_durability_is_set(kw_server_limits(worker->server)->durable);
}

/* Makes kw_durable_begin() look at the next request. Call it when a family or a user requires durability. */
void kw_durable_activate(struct kw_worker *worker);

/*
 * Marks a new write as durable if kw_durable_required() says so. Durable writes and reads use separate links
 * and could overtake each other. So a request after a durable write reuses its link, which this returns (otherwise
 * NULL), and a durable write after reads waits for a pass.
 */
struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req);

/* Marks a write as durable if kw_durable_required() says so. It must already be in its client's pipeline. */
void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req);

/* Returns true if failovers protect a write that `replicas` replicas have: see kw_failover_policy_weakest_durability().
 */
static inline bool kw_durable_is_recorded(const struct kw_worker *worker, unsigned replicas) {
    unsigned recorded = worker->server->durable_recorded;
    return !worker->server->meta_sync || (recorded && recorded <= replicas);
}

/*
 * Returns true if the node has enough replicas for such a write and is not about to be replaced. If that is uncertain,
 * returns false and starts a check.
 */
bool kw_durable_may_send(struct kw_node *node, struct kw_durability durability);
/* Returns the node that a planned failover is replacing, or NULL. Only one failover runs at a time. */
const struct kw_node *kw_durable_leaving_node(const struct kw_worker *worker);
/* Returns true if no durable write is in flight to a node that is being replaced. Unblocks those that are blocked. */
bool kw_durable_settle(const struct kw_worker *worker);
/* Returns true if the node has lacked replicas for long enough that such a write must be rejected. Accepts NULL. */
bool kw_durable_must_reject(const struct kw_node *node, struct kw_durability durability);
/*
 * Appends the text of the NOREPLICAS error for a write that was not sent, without the RESP framing. `outcome` is a
 * sentence that tells the client so. Returns false if replicas are not the cause. Accepts a NULL node.
 */
bool kw_durable_explain(const struct kw_node *node, struct kw_durability durability, const char *outcome,
                        struct kw_str *text);
/* Sets that error as the request's reply. Returns false if there is none. */
bool kw_durable_reply_noreplicas(struct kw_worker *worker, struct kw_request *req);

/*
 * Returns true if a request may follow the ASK that it got on this link. Otherwise, this node must become its `target`.
 * The key may be missing here because of a deletion that the replicas lack, and after a failover, its old value would
 * replace the write. So a durable write follows an ASK only once the round after its first one has succeeded.
 */
bool kw_durable_may_ask(struct kw_link *link, struct kw_request *req);
