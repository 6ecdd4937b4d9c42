/* The proxy's side of go-back-N. module/txn/node/rejection.h has the node's side, and upstream/key_locks.h the tags. */
#include "proxy/order/locks.h"

#include <sys/param.h>

#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/timed_read.h"

enum {
    BACKOFF_STEP_US = 500,
    BACKOFF_MAX_US = 10 * 1000,
    REJECTIONS_PER_STEP = 3,
    PARKED_TXN_US = 1000 * 1000, /* several sweeps for orphaned locks */
    PATIENCE_US = 100 * 1000,    /* in the slot of a parked transaction, for the locks of other transactions */
    PATIENCE_WAITS = 2,
};

/* Until when each slot counts as locked by a parked transaction. */
static _Atomic uint64_t parked_until_us[KW_SLOT_COUNT], any_parked_until_us;

/* ---- Followers */

KW_INLINE bool kw_order_locks_may_reorder(const struct kw_request *req, enum kw_module_state module) {
    if (module == KW_MODULE_ABSENT) return false;
    if (!req->plan.ns || req->plan.flags & KW_REQF_PUBLISH) return true;
    if (!kw_namespace_is_single_slot(kw_namespace_get(req->plan.ns))) return true;
    /*
     * A database in one slot rarely has locks, but MOVE, COPY to another database and migrations do take them. The node
     * then rejects a script in that slot, and would run the next command on the script's key. A read that only other
     * reads have overtaken can still be retried, so a pipeline without writes does not pay for the tags.
     */
    return req->pipeline->order.writes > 0; /* including this request */
}

/* A tag precedes one command, so it cannot protect a MULTI. */
KW_INLINE bool kw_order_locks_can_tag(const struct kw_request *req, enum kw_module_state module) {
    if (module < KW_MODULE_LOADED) return false;
    return !req->plan.skipped_replies && !kw_request_wants_bundle(req);
}

/* ---- Rejections */

void kw_order_locks_note_rejection(struct kw_request *req, enum kw_module_state module, bool by_replica) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    if (by_replica) {
        req->order.retries = 1; /* a retry goes to the primary, because the replica may lag behind a family change */
    } else if (req->plan.slot >= 0 && !kw_order_locks_may_reorder(req, module)) {
        /* These reads have no tags, so they must be sent one at a time. */
        kw_routing_mark_open(req->pipeline->worker, (unsigned)req->plan.slot);
    }
}

uint64_t kw_order_locks_backoff_us(unsigned rejections) {
    uint64_t delay_us = (uint64_t)(1 + rejections / REJECTIONS_PER_STEP) * BACKOFF_STEP_US;
    return MIN(delay_us, BACKOFF_MAX_US);
}

/* A follower's own keys may not be locked at all. */
void kw_order_locks_count_wait(struct kw_request *req) {
    if (!req->order.is_follower && req->order.lock_waits < UINT8_MAX) req->order.lock_waits++;
}

/* Most locks are gone after one round trip, and a follower waits for the request before it anyway. */
static uint64_t delay_after_rejection_us(const struct kw_request *req) {
    if (req->order.is_follower || req->order.lock_waits == 1) return 0;
    return kw_order_locks_backoff_us(req->order.lock_waits);
}

void kw_order_locks_resend(struct kw_request *req, bool was_evicted) {
    struct kw_worker *worker = req->pipeline->worker;
    uint64_t now_us = kw_worker_now_us(worker), timeout_us = kw_request_timeout_us(worker), delay_us;
    if (was_evicted) {
        /* The time that it was blocked does not count. The delay lets older clients on other workers queue up. */
        req->start_us = now_us;
        req->order.lock_waits = 0;
        delay_us = kw_order_locks_backoff_us(0);
    } else {
        kw_order_locks_count_wait(req);
        delay_us = delay_after_rejection_us(req);
    }
    /* After its deadline, it stays parked until the timer fails it. */
    if (req->order.lock_waits > 0 && now_us - req->start_us >= timeout_us) delay_us = timeout_us;
    if (req->order.guard) req->order.guard = KW_GUARD_WANTED;
    if (req->order.is_timed) kw_order_timed_read_note_change(req); /* the lock's holder is about to write */
    req->order.was_rejected = true;
    req->pipeline->order.retry_window = 1;
    kw_order_queue_park(req, delay_us);
}

/* ---- Parked transactions */

void kw_order_locks_note_parked_txn(struct kw_worker *worker, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    parked_until_us[slot] = any_parked_until_us = kw_worker_now_us(worker) + PARKED_TXN_US;
}

unsigned kw_order_locks_count_parked_slots(uint64_t now_us) {
    unsigned count = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) count += now_us < parked_until_us[slot];
    return count;
}

/* A rejection does not name the holder. A flush has no slot of its own, and conflicts with every lock. */
bool kw_order_locks_is_futile(const struct kw_request *req) {
    uint64_t now_us = kw_worker_now_us(req->pipeline->worker);
    if (req->order.lock_waits <= PATIENCE_WAITS || now_us - req->start_us < PATIENCE_US) return false;
    if (req->plan.slot < 0) return now_us < any_parked_until_us;
    return now_us < parked_until_us[req->plan.slot];
}
