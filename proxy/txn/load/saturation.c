/*
 * If commits take much longer than their fastest steps allow, the rest of their time is spent in the nodes' queues.
 * That time is better spent in the proxy, where waiting transactions merge (queue/queue.c). Otherwise, the network sets
 * the pace, and a wait would only add round trips.
 */
#include "proxy/txn/load/saturation.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "proxy/core/worker.h"

enum {
    STEPS_PER_COMMIT = 3,
    SATURATED_PERCENT = 200,
    MAX_PERCENT = 2000,   /* so that a stall is soon forgotten */
    FASTEST_DRIFT = 1024, /* each step raises the fastest time by this fraction, because the network can change */
};

/* Both arrays are indexed like the bits of struct kw_txn_shards. */
struct kw_txn_saturation {
    uint64_t fastest_step_us[64];  /* including the wait for the shard's replicas; 0: unknown */
    uint64_t duration_percent[64]; /* of the recent commits with this home, relative to their duration on idle nodes */
};

void kw_txn_saturation_init(struct kw_txn_scheduler *scheduler) {
    scheduler->saturation = kw_calloc(1, sizeof(*scheduler->saturation));
}

void kw_txn_saturation_deinit(struct kw_txn_scheduler *scheduler) {
    kw_free(scheduler->saturation);
}

void kw_txn_saturation_record_step(const struct kw_txn_run *run, unsigned slot, uint64_t sent_us) {
    struct kw_worker *worker = run->scheduler->worker;
    uint64_t *fastest_us = &run->scheduler->saturation->fastest_step_us[worker->routes.owner[slot] % 64];
    uint64_t sample_us = kw_worker_now_us(worker) - sent_us;
    *fastest_us = *fastest_us ? MIN(sample_us, *fastest_us + *fastest_us / FASTEST_DRIFT + 1) : sample_us;
}

/* Returns the duration of a commit on the run's shards if they were idle, or 0 if that is unknown. */
static uint64_t idle_commit_us(const struct kw_txn_run *run) {
    uint64_t step_us = 0;
    for (uint64_t bits = run->shards.bits; bits; bits &= bits - 1)
        step_us = MAX(step_us, run->scheduler->saturation->fastest_step_us[__builtin_ctzll(bits)]);
    return STEPS_PER_COMMIT * step_us;
}

/* Returns false if the run may have been slow for a reason of its own, such as a lock or a script's hops. */
static bool is_typical(const struct kw_txn_run *run) {
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    if (run->access != KW_TXN_LOCKS || run->is_large || summary->attempts > 1) return false;
    return !kw_txn_get_program(run->txn)->needs_hops || !summary->left_home;
}

void kw_txn_saturation_record(const struct kw_txn_run *run) {
    uint64_t idle_us = is_typical(run) ? idle_commit_us(run) : 0;
    if (idle_us == 0) return;
    uint64_t *percent = &run->scheduler->saturation->duration_percent[kw_txn_run_home_shard(run) % 64];
    *percent = (3 * *percent + MIN(100 * run->timing.elapsed_us / idle_us, (uint64_t)MAX_PERCENT)) / 4;
}

bool kw_txn_saturation_is_reached(const struct kw_txn_run *run) {
    return run->scheduler->saturation->duration_percent[kw_txn_run_home_shard(run) % 64] > SATURATED_PERCENT;
}
