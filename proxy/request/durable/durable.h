/*
 * Durable writes and checked reads. A write is acknowledged only once it has its level (level.h), and a read returns
 * no write that a failover could take back. confirmation.h holds their replies until then. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/level.h"

/* Resolves the level of a new request in its client's pipeline, and marks it as a durable write or a checked read. */
void kw_durable_begin(const struct kw_worker *worker, struct kw_request *req);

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
/* Returns true while routes.leaving gets no durable writes. A leader can fail without ending its failover, so this
 * expires. */
bool kw_durable_is_handing_over(const struct kw_worker *worker);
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
