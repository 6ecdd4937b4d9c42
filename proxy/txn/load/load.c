/*
 * Limits the load that a proxy's runs put on the nodes.
 *
 * If all runs started at once, they would miss their deadlines and start over, and other clients' commands would wait
 * behind their steps. Small and large runs are limited separately, so that a small one does not wait for a queue of
 * large ones. So are the reads without locks, and the runs that need an unresponsive shard. A run that is merely slow
 * keeps its turn, because starting more would make all of them slower.
 */
#include "proxy/txn/load/load.h"

#include <stdatomic.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* The unit of load is the work of locking one key. */
enum { BASE_LOAD = 4, LARGE_LOAD = 40, LOAD_PER_SHARD = 1000, COMMANDS_PER_LOAD = 8, BYTES_PER_LOAD = 2048 };
enum { BUSY_LOAD = 16, WATCH_LINKS_PER_SHARD = 16 };
enum { OVERLOAD_US = 500 * 1000, MAX_THROTTLE = 950, RECOVERY_PER_TICK = 3 };

static atomic_size_t total_load[KW_LOAD_CLASSES]; /* the sums of the workers' loads */
static _Atomic uint64_t busy_until_us;

struct kw_txn_load {
    size_t by_class[KW_LOAD_CLASSES]; /* of the runs whose turn it is */
};

void kw_txn_load_init(struct kw_txn_scheduler *scheduler) {
    scheduler->load = kw_calloc(1, sizeof(*scheduler->load));
}

void kw_txn_load_deinit(struct kw_txn_scheduler *scheduler) {
    kw_free(scheduler->load);
}

/* ---- Shards */

struct kw_txn_shards kw_txn_load_shards(const struct kw_worker *worker, const struct kw_txn_program *program) {
    uint64_t words[16] = {0}; /* a cluster has at most 1,000 nodes */
    struct kw_txn_shards shards = {0};
    for (size_t i = 0; i < program->key_count; i++) {
        unsigned index = worker->routes.owner[program->keys[i]->slot];
        uint64_t *word = &words[index / 64 % KW_ARRAY_LEN(words)], bit = 1ULL << index % 64;
        if (*word & bit) continue;
        *word |= bit;
        shards.bits |= bit;
        shards.count++;
    }
    return shards;
}

bool kw_txn_load_spans_shards(const struct kw_worker *worker, const struct kw_txn_program *program) {
    for (size_t i = 1; i < program->key_count; i++) {
        if (worker->routes.owner[program->keys[i]->slot] != worker->routes.owner[program->keys[0]->slot]) return true;
    }
    return false;
}

void kw_txn_load_note_slot(struct kw_txn_run *run, unsigned slot) {
    run->shards.bits |= 1ULL << run->scheduler->worker->routes.owner[slot] % 64;
}

/* ---- Limits */

static size_t work_of(const struct kw_txn_program *program) {
    return BASE_LOAD + program->key_count + program->command_count / COMMANDS_PER_LOAD +
           program->frames.len / BYTES_PER_LOAD;
}

bool kw_txn_load_is_large(const struct kw_txn_program *program) {
    return work_of(program) >= LARGE_LOAD;
}

/* A read takes a link to each of its shards. Those without hops can share them, so they get only a few. */
static size_t load_of(const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    if (run->access == KW_TXN_ONE_STEP) return 0;
    size_t links = run->access == KW_TXN_WATCHES && !program->needs_hops ? run->shards.count : 0;
    return work_of(program) + links * LOAD_PER_SHARD / WATCH_LINKS_PER_SHARD;
}

unsigned kw_txn_load_class(const struct kw_txn_run *run) {
    bool reads = run->access == KW_TXN_WATCHES;
    uint64_t stalled = reads ? run->scheduler->unresponsive_shards : run->scheduler->stalled_shards;
    return (run->is_large ? KW_LOAD_LARGE : 0) | (run->shards.bits & stalled ? KW_LOAD_STALLED : 0) |
           (reads ? KW_LOAD_READS : 0);
}

/*
 * A worker can always use its share of the limit, because the others pass their turns on to their own runs. Reads get
 * no more than that, because each worker keeps the links that it has opened.
 */
bool kw_txn_load_has_room(const struct kw_txn_scheduler *scheduler, unsigned load_class) {
    const struct kw_topology *topology = scheduler->worker->topology;
    size_t limit = topology ? (size_t)topology->primary_count * (LOAD_PER_SHARD - scheduler->throttle) : SIZE_MAX;
    if (scheduler->load->by_class[load_class] * scheduler->worker->server->worker_count <= limit) return true;
    return !(load_class & KW_LOAD_READS) && atomic_load(&total_load[load_class]) < limit;
}

bool kw_txn_load_is_busy(const struct kw_txn_scheduler *scheduler) {
    if (kw_worker_now_us(scheduler->worker) < atomic_load(&busy_until_us)) return true;
    size_t load = 0;
    for (unsigned load_class = 0; load_class < KW_LOAD_CLASSES; load_class++) {
        if (!(load_class & KW_LOAD_LARGE)) load += atomic_load(&total_load[load_class]);
    }
    return load >= BUSY_LOAD;
}

void kw_txn_load_expect_more(struct kw_txn_scheduler *scheduler, uint64_t duration_us) {
    atomic_store(&busy_until_us, kw_worker_now_us(scheduler->worker) + MIN(duration_us, (uint64_t)KW_TXN_STALL_US));
}

void kw_txn_load_add(struct kw_txn_run *run) {
    KW_ASSERT(run->load == 0);
    run->load = load_of(run);
    run->load_class = kw_txn_load_class(run);
    run->scheduler->load->by_class[run->load_class] += run->load;
    if (run->load) atomic_fetch_add(&total_load[run->load_class], run->load);
}

void kw_txn_load_remove(struct kw_txn_run *run) {
    if (!run->load) return;
    run->scheduler->load->by_class[run->load_class] -= run->load;
    atomic_fetch_sub(&total_load[run->load_class], run->load);
    run->load = 0;
    run->scheduler->queue_due |= !TAILQ_EMPTY(&run->scheduler->queued);
}

/* As in TCP, the limit falls multiplicatively while runs miss their deadlines, and then rises additively. */
static void adjust_throttle(struct kw_txn_scheduler *scheduler, bool is_overloaded) {
    if (is_overloaded) {
        scheduler->throttle += (MAX_THROTTLE - scheduler->throttle) / 4;
    } else if (LIST_EMPTY(&scheduler->runs)) {
        scheduler->throttle = 0;
    } else {
        scheduler->throttle -= MIN(scheduler->throttle, (size_t)RECOVERY_PER_TICK);
    }
}

void kw_txn_load_tick(struct kw_txn_scheduler *scheduler) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    bool is_overloaded = false;
    for (struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); run; run = LIST_NEXT(run, entry)) {
        is_overloaded |= now_us - kw_txn_get_summary(run->txn)->late_us < OVERLOAD_US;
        if (!run->load || run->load_class == kw_txn_load_class(run)) continue;
        kw_txn_load_remove(run);
        kw_txn_load_add(run);
    }
    adjust_throttle(scheduler, is_overloaded);
}
