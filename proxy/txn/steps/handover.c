/*
 * Takes transactions through a planned failover.
 *
 * A paused primary requests no acknowledgments from its replicas, and its demotion closes the links that wait for them.
 * A step on such a link would have run, but its reply would be lost. So once a node is announced as leaving, the steps
 * that need its replicas are held here. The leader pauses the node only after every proxy has reported that its earlier
 * steps are confirmed. To a coordinator, a held step is merely slow.
 *
 * A leader can fail without ending its failover. The hold therefore expires, like the pause on the node.
 */
#include "proxy/txn/steps/handover.h"

#include "base/safety_times.h"
#include "cluster/failover/plan.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/durable.h"
#include "proxy/txn/runs/run.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/txn/steps/replication.h"
#include "proxy/upstream/link.h"

bool kw_txn_handover_is_active(const struct kw_txn_scheduler *scheduler) {
    return kw_worker_now_us(scheduler->worker) < scheduler->in_flight->handover_until_us;
}

/*
 * A redirect or a node's view can reveal the new primary before the failover ends. Its in-sync set is not known until
 * then, so its steps are held too.
 */
static bool must_wait(const struct kw_txn_transfer *transfer) {
    const struct kw_txn_scheduler *scheduler = transfer->run->scheduler;
    if (!transfer->call->replicate || !kw_txn_handover_is_active(scheduler)) return false;
    const struct kw_node *leaving = kw_durable_leaving_node(scheduler->worker);
    const struct kw_node *owner = kw_worker_owner(scheduler->worker, transfer->call->slot);
    if (!leaving || !owner) return false;
    return owner == leaving || owner == leaving->successor || !owner->serves_slots;
}

bool kw_txn_handover_hold(struct kw_txn_transfer *transfer) {
    KW_ASSERT(!transfer->reply);
    if (!must_wait(transfer)) return false;
    transfer->state = KW_TRANSFER_HELD;
    transfer->call->needs_barrier = true; /* a recovery may run the step in the meantime */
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
    if (!scheduler) return;
    const struct kw_node *leaving = kw_durable_leaving_node(worker);
    unsigned index = leaving ? leaving->index : 0;
    if (index != scheduler->in_flight->leaving_index)
        scheduler->in_flight->handover_until_us =
            leaving ? kw_worker_now_us(worker) + KW_FAILOVER_LEAVING_MS * 1000ULL : 0;
    scheduler->in_flight->leaving_index = index;
    if (STAILQ_EMPTY(&scheduler->in_flight->held)) return;
    /* Each step is routed again, and returns here if it must still wait. */
    for (struct kw_txn_transfer *transfer; (transfer = kw_txn_handover_take(scheduler));)
        kw_txn_in_flight_complete(transfer);
    kw_worker_wake(worker);
}

bool kw_txn_handover_is_settled(const struct kw_worker *worker) {
    const struct kw_node *leaving = kw_durable_leaving_node(worker);
    if (!worker->txn || !leaving) return true;
    /*
     * Each new leader starts its time limits over, and can outlast the hold. If a gap between two steps counted as
     * settled then, it would pause the node with the next step in flight. Without the report, it cancels the failover.
     */
    return kw_txn_handover_is_active(worker->txn) && !kw_txn_replication_is_pending(worker->txn, leaving);
}
