/*
 * Orders cross-slot transactions among their client's other requests. A transaction is parked from its arrival until
 * its reply, and holds back the later requests for all of its slots. The pass that finds nothing ahead of it starts it.
 * The transactions that one pass starts can form a batch (proxy/txn/), so they need not wait for each other.
 */
#pragma once

#include "proxy/core/request.h"

/* Makes a new request active as the transaction `txn`, which must outlive it. */
void kw_order_txn_add(struct kw_request *req, struct kw_order_txn *txn);

/* Returns true if the transaction may share a batch with the others of this pass that it must keep its order with. */
bool kw_order_txn_may_join_batch(const struct kw_order_txn *txn);

/*
 * For the step KW_ORDER_START: returns true if no earlier request holds the transaction back. `batch_last` is the
 * client's latest request in the batch that is being formed, or NULL.
 */
bool kw_order_txn_may_start(struct kw_request *req, const struct kw_request *batch_last);
/* Records that the caller starts it. */
void kw_order_txn_start(struct kw_request *req);
/* Lets a later pass start it again, because its batch has not run it. Its timeout can start over too. */
void kw_order_txn_cancel_start(struct kw_request *req, bool restarts_timeout);

/*
 * Reports that a transaction has timed out because of `node`, whose address is `addr`. A strict client's transactions
 * start one at a time, so each MGET of a pipeline would wait in turn. The queued ones that need the node fail with it.
 */
void kw_order_txn_share_timeout(const struct kw_request *expired, const struct kw_node *node, const char *addr);
