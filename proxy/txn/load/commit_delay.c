/*
 * Decides how long a batch waits for unrelated members, like the commit delay of a database. They have no key to queue
 * up on, and rarely arrive in the same loop iteration.
 *
 * If commits take much longer than their fastest steps allow, the rest of their time is spent in the nodes' queues.
 * That time is better spent here, where it saves the nodes work. Otherwise, the network sets the pace, and the delay is
 * short. Each set of shards has its own times, so that a slow shard delays only its own clients.
 */
#include "proxy/txn/load/commit_delay.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/load.h"

enum {
    STEPS_PER_COMMIT = 3,
    SATURATION_FACTOR = 3,
    SHORT_DELAY_FRACTION = 16, /* of the duration of a commit */
    MAX_DELAY_US = 100 * 1000,
    FASTEST_DRIFT = 1024, /* each step raises the fastest time by this fraction, because the network can change */
};

struct kw_txn_commit_delay {
    struct kw_txn_pace {
        uint64_t shards_hash;
        uint64_t usual_us, idle_us; /* of a small transaction on these shards: recently, and at best */
    } paces[1024];
    uint64_t fastest_step_us[64]; /* by shard, including the wait for its replicas; 0: unknown */
};

void kw_txn_commit_delay_init(struct kw_txn_scheduler *scheduler) {
    scheduler->commit_delay = kw_calloc(1, sizeof(*scheduler->commit_delay));
}

void kw_txn_commit_delay_deinit(struct kw_txn_scheduler *scheduler) {
    kw_free(scheduler->commit_delay);
}

static struct kw_txn_pace *entry_of(const struct kw_txn_run *run) {
    return &run->scheduler->commit_delay->paces[run->shards.hash % KW_ARRAY_LEN(run->scheduler->commit_delay->paces)];
}

void kw_txn_commit_delay_record_step(const struct kw_txn_run *run, unsigned slot, uint64_t sent_us) {
    struct kw_worker *worker = run->scheduler->worker;
    uint64_t *fastest_us = &run->scheduler->commit_delay->fastest_step_us[worker->routes.owner[slot] % 64];
    uint64_t sample_us = kw_worker_now_us(worker) - sent_us;
    *fastest_us = *fastest_us ? MIN(sample_us, *fastest_us + *fastest_us / FASTEST_DRIFT + 1) : sample_us;
}

/* Returns the duration of a commit on the run's shards if they were idle. */
static uint64_t idle_commit_us(const struct kw_txn_run *run) {
    uint64_t step_us = 0;
    for (uint64_t bits = run->shards.bits; bits; bits &= bits - 1)
        step_us = MAX(step_us, run->scheduler->commit_delay->fastest_step_us[__builtin_ctzll(bits)]);
    return STEPS_PER_COMMIT * step_us;
}

void kw_txn_commit_delay_record(const struct kw_txn_run *run) {
    if (run->access != KW_TXN_LOCKS || run->is_large || kw_txn_get_program(run->txn)->needs_hops) return;
    if (kw_txn_get_summary(run->txn)->attempts > 1) return; /* it may have waited for a lock, and not for the nodes */
    struct kw_txn_pace *pace = entry_of(run);
    uint64_t sample_us = MIN(run->timing.elapsed_us, (uint64_t)KW_TXN_STALL_US);
    pace->idle_us = idle_commit_us(run);
    if (pace->shards_hash != run->shards.hash) pace->usual_us = pace->idle_us;
    pace->shards_hash = run->shards.hash;
    /* It falls faster than it rises, so that a stall is soon forgotten. */
    uint64_t weight = sample_us < pace->usual_us ? 2 : 4;
    pace->usual_us = ((weight - 1) * pace->usual_us + sample_us) / weight;
    if (run->joins_clients) kw_txn_load_expect_more(run->scheduler, sample_us);
}

bool kw_txn_commit_delay_is_saturated(const struct kw_txn_run *run) {
    const struct kw_txn_pace *pace = entry_of(run);
    return pace->shards_hash == run->shards.hash && pace->usual_us > SATURATION_FACTOR * pace->idle_us;
}

uint64_t kw_txn_commit_delay_us(const struct kw_txn_run *run) {
    const struct kw_txn_pace *pace = entry_of(run);
    bool may_gain = run->batch.first && run->access == KW_TXN_LOCKS && !run->has_hot_key && !run->is_large;
    if (!may_gain || pace->shards_hash != run->shards.hash || !kw_txn_load_is_busy(run->scheduler)) return 0;
    uint64_t delay_us = pace->usual_us / SHORT_DELAY_FRACTION;
    if (kw_txn_commit_delay_is_saturated(run)) delay_us = pace->usual_us - pace->idle_us;
    uint64_t spare_us = kw_request_timeout_us(run->scheduler->worker) / KW_TXN_GRACE_FRACTION;
    return MIN(delay_us, MIN(spare_us, (uint64_t)MAX_DELAY_US));
}
