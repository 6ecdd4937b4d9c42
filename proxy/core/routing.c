/* The one change of the routes that proxy/order/ makes. request/route/routing_table.c makes all others. */
#include "proxy/core/routing.h"

#include "proxy/core/worker.h"

enum { OPEN_MARK_US = 3 * 1000 * 1000 };

void kw_routing_mark_open(struct kw_worker *worker, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    worker->routes.open_until_us = kw_worker_now_us(worker) + OPEN_MARK_US;
    worker->routes.open_slots[slot / 64] |= 1ULL << (slot % 64);
    worker->routes.any_open = true;
    worker->routes.keys_moved_us = kw_worker_now_us(worker);
}
