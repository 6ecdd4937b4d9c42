/*
 * Holds the outcome of a step until it is confirmed (upstream/link_seals.h). A step with `replicate` waits for the
 * in-sync replicas, and for the level of its transaction. One that only runs commands is checked like a read. Worker
 * thread only.
 */
#pragma once

#include "proxy/txn/steps/in_flight.h"

/* Adds a step that was just queued on transfer->link to that link's batch. Returns its mark, or 0. */
uint64_t kw_txn_replication_begin(struct kw_txn_transfer *transfer);

/* Completes a step that has its reply or has lost it, now or once that is confirmed or in doubt. */
void kw_txn_replication_finish(struct kw_txn_transfer *transfer);

/* Returns true if steps have waited for the node's replicas for KW_UNRESPONSIVE_US. */
bool kw_txn_replication_is_stalled(const struct kw_node *node);
