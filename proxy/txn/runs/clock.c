/* Reads the worker's clock for its transactions. */
#include "proxy/txn/runs/clock.h"

#include "base/clock.h"
#include "proxy/core/worker.h"
#include "proxy/txn/runs/run.h"

struct kw_txn_time kw_txn_clock_now(struct kw_worker *worker) {
    return (struct kw_txn_time){kw_worker_now_us(worker), (long long)(kw_clock_wall_us() / 1000),
                                worker->clock.paused_us, worker->txn && worker->txn->throttle};
}

uint64_t kw_txn_clock_elapsed_us(struct kw_worker *worker, uint64_t since_us) {
    uint64_t now_us = kw_worker_now_us(worker);
    return now_us > since_us ? now_us - since_us : 0;
}
