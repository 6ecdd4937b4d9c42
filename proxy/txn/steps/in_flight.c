/* The queue of outcomes, which transfer.c, replication.c and handover.c fill. */
#include "proxy/txn/steps/in_flight.h"

#include "base/alloc.h"

void kw_txn_in_flight_init(struct kw_txn_scheduler *scheduler) {
    scheduler->in_flight = kw_calloc(1, sizeof(*scheduler->in_flight));
    scheduler->in_flight->completed_tail = &scheduler->in_flight->completed;
    STAILQ_INIT(&scheduler->in_flight->held);
}

void kw_txn_in_flight_deinit(struct kw_txn_scheduler *scheduler) {
    kw_free(scheduler->in_flight);
}

void kw_txn_in_flight_complete(struct kw_txn_transfer *transfer) {
    struct kw_txn_in_flight *in_flight = transfer->run->scheduler->in_flight;
    transfer->next = NULL;
    *in_flight->completed_tail = transfer;
    in_flight->completed_tail = &transfer->next;
}

struct kw_txn_transfer *kw_txn_in_flight_take_completed(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_in_flight *in_flight = scheduler->in_flight;
    struct kw_txn_transfer *transfer = in_flight->completed;
    if (!transfer) return NULL;
    in_flight->completed = transfer->next;
    if (!in_flight->completed) in_flight->completed_tail = &in_flight->completed;
    return transfer;
}

bool kw_txn_in_flight_has_work(const struct kw_txn_scheduler *scheduler) {
    return scheduler->in_flight->completed;
}
