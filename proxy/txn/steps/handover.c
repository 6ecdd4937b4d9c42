/*
 * Takes transactions through a planned failover.
 *
 * A paused primary replicates no seal, and a demoted one confirms nothing. A step could then have run, and stay
 * unconfirmed. So once a node is announced as leaving, the steps
 * that need its replicas are held here. The leader pauses the node only after every proxy has reported that its earlier
 * steps are confirmed. To a coordinator, a held step is merely slow.
 */
#include "proxy/txn/steps/handover.h"

#include "proxy/core/worker.h"
#include "proxy/request/durable/durable.h"
#include "proxy/txn/runs/run.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/link.h"

bool kw_txn_handover_is_active(const struct kw_txn_scheduler *scheduler) {
    return kw_durable_is_handing_over(scheduler->worker);
}

/*
 * A redirect or a node's view can reveal the new primary before the failover ends. Its in-sync set is not known until
 * then, so its steps are held too.
 */
static bool must_wait(const struct kw_txn_transfer *transfer) {
    const struct kw_txn_scheduler *scheduler = transfer->run->scheduler;
    if (!transfer->call->replicate || !kw_txn_handover_is_active(scheduler)) return false;
    const struct kw_node *leaving = scheduler->worker->routes.leaving;
    const struct kw_node *owner = kw_worker_owner(scheduler->worker, transfer->call->slot);
    if (!leaving || !owner) return false;
    return owner == leaving || owner == leaving->successor || !owner->serves_slots;
}

bool kw_txn_handover_hold(struct kw_txn_transfer *transfer) {
    KW_ASSERT(!transfer->reply);
    if (!must_wait(transfer)) return false;
    transfer->state = KW_TRANSFER_HELD;
    STAILQ_INSERT_TAIL(&transfer->run->scheduler->in_flight->held, transfer, held_entry);
    return true;
}

struct kw_txn_transfer *kw_txn_handover_take(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_transfer *transfer = STAILQ_FIRST(&scheduler->in_flight->held);
    if (!transfer) return NULL;
    KW_ASSERT(transfer->state == KW_TRANSFER_HELD);
    STAILQ_REMOVE_HEAD(&scheduler->in_flight->held, held_entry);
    return transfer;
}

void kw_txn_handover_update(struct kw_worker *worker) {
    struct kw_txn_scheduler *scheduler = worker->txn;
    if (!scheduler || STAILQ_EMPTY(&scheduler->in_flight->held)) return;
    /* Each step is routed again, and returns here if it must still wait. */
    for (struct kw_txn_transfer *transfer; (transfer = kw_txn_handover_take(scheduler));)
        kw_txn_in_flight_complete(transfer);
    kw_worker_wake(worker);
}
