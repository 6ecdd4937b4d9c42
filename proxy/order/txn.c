/* Applies what the current pass has found before a transaction to all of its slots. */
#include "proxy/order/txn.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/deadline.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/order/strict.h"

enum { MAX_READING_TXNS = 16 }; /* of one client; each one watches its keys on connections of its own */

void kw_order_txn_add(struct kw_request *req, struct kw_order_txn *txn) {
    req->order.txn = txn;
    if (kw_order_strict_applies(req)) txn->follows_all = true;
    kw_order_queue_append(req->pipeline, req);
    kw_order_queue_park(req, 0);
}

bool kw_order_txn_may_join_batch(const struct kw_order_txn *txn) {
    return txn->may_merge && !txn->keeps_apart;
}

/* The time behind the client's earlier requests does not count, but the time in a canceled batch does. */
static void update_timeout(struct kw_request *req) {
    struct kw_order_txn *txn = req->order.txn;
    kw_order_deadline_restart_clock(req);
    if (!txn->since_us)
        txn->since_us = req->start_us;
    else if (!txn->has_deadline)
        txn->since_us = kw_worker_now_us(req->pipeline->worker);
    req->start_us = txn->since_us;
}

static bool is_in_front(const struct kw_request *req, const struct kw_request *batch_last) {
    const struct kw_request *previous = req->order.prev;
    if (!previous) return true;
    if (previous != batch_last || !kw_order_txn_may_join_batch(req->order.txn)) return false;
    return previous->order.txn->is_in_front;
}

static enum kw_order_hold find_hold(const struct kw_order_tables *tables, const struct kw_request *req) {
    const struct kw_order_earlier *earlier = &tables->earlier;
    const struct kw_order_txn *txn = req->order.txn;
    if (req->order.awaits_store) return KW_HOLD_EARLIER_STORE;
    if (txn->follows_all && !txn->is_in_front) return KW_HOLD_RUNS_ALONE;
    if (txn->only_reads && earlier->reading_txns >= MAX_READING_TXNS) return KW_HOLD_EARLIER_TXN;
    if (earlier->has_barrier || earlier->has_undeclared_keys) return KW_HOLD_BARRIER;
    for (size_t i = 0; i < txn->slot_count; i++) {
        const struct kw_order_slot *slot = &tables->slots[txn->slots[i]];
        if (slot->generation != tables->generation) continue;
        if (slot->hold != KW_HOLD_EARLIER_BATCH || !kw_order_txn_may_join_batch(txn)) return KW_HOLD_EARLIER_SLOT;
    }
    return KW_HOLD_NONE;
}

bool kw_order_txn_may_start(struct kw_request *req, const struct kw_request *batch_last) {
    struct kw_order_txn *txn = req->order.txn;
    KW_ASSERT(req->state == KW_REQ_PARKED && !txn->is_started);
    txn->is_in_front = is_in_front(req, batch_last);
    update_timeout(req);
    req->order.hold = (uint8_t)find_hold(&req->pipeline->worker->order, req);
    return req->order.hold == KW_HOLD_NONE;
}

void kw_order_txn_start(struct kw_request *req) {
    struct kw_order_txn *txn = req->order.txn;
    txn->is_started = txn->has_deadline = true;
    if (!kw_order_txn_may_join_batch(txn)) txn->is_in_front = false;
}

void kw_order_txn_cancel_start(struct kw_request *req, bool restarts_timeout) {
    struct kw_order_txn *txn = req->order.txn;
    KW_ASSERT(txn->is_started);
    txn->is_started = false;
    if (restarts_timeout) txn->has_deadline = false;
    if (req->pipeline) kw_order_queue_retry_now(req->pipeline);
}

static bool waits_to_use_node(const struct kw_request *req, const struct kw_node *node) {
    const struct kw_order_txn *txn = req->order.txn;
    if (!txn || txn->is_started || req->is_async || req->order.must_fail) return false;
    for (size_t i = 0; i < txn->slot_count; i++) {
        if (kw_worker_owner(req->pipeline->worker, txn->slots[i]) == node) return true;
    }
    return false;
}

void kw_order_txn_share_timeout(const struct kw_request *expired, const struct kw_node *node, const char *addr) {
    if (!expired->pipeline || !kw_order_strict_applies(expired)) return;
    for (struct kw_request *req = expired->order.next; req; req = req->order.next) {
        if (!waits_to_use_node(req, node)) continue;
        kw_request_reply_error(req->pipeline->worker, req,
                               "TIMEOUT Node %s did not respond within 'request-timeout'. Nothing was changed.", addr);
        kw_order_retry_give_up(req);
    }
}
