/* Holds the outcome of a step until the in-sync replicas have its writes. Worker thread only. */
#pragma once

#include "proxy/txn/steps/in_flight.h"

/* Returns true if a step on this primary may have to wait for a replica. */
bool kw_txn_replication_may_have_members(const struct kw_node *node);

/* Returns the link on which other steps' WAIT delays a new step the least, or NULL if the node is unreachable. */
struct kw_link *kw_txn_replication_link(const struct kw_txn_run *run, struct kw_node *node, int resp);

/* Completes a step that was just queued on the link once those replicas have its writes, or as lost if in doubt. */
void kw_txn_replication_add(struct kw_txn_transfer *transfer, struct kw_link *link);

/* Sends one WAIT per link, after all the steps that need it. */
void kw_txn_replication_flush(struct kw_txn_scheduler *scheduler);

/* Returns true if a step has waited for the node's replicas for KW_UNRESPONSIVE_US. */
bool kw_txn_replication_is_stalled(const struct kw_txn_scheduler *scheduler, const struct kw_node *node);

/* Returns true if any step is waiting for them. */
bool kw_txn_replication_is_pending(const struct kw_txn_scheduler *scheduler, const struct kw_node *node);
