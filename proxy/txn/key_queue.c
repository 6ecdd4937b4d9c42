/*
 * Makes a worker's transactions take turns on a key, instead of competing for its lock on the node. This is only an
 * optimization: the nodes' locks keep transactions apart.
 *
 * A run claims its keys when it starts. Runs that do not lock a key, because it is on their home shard, can share it.
 * Batches take turns on such a key too, but only until their commit point. The ones that have queued up in the meantime
 * then start as one (group_commit.c).
 *
 * Runs also take turns on the nodes' time. If all of them started at once, they would miss their deadlines and start
 * over, and other clients' commands would wait behind their steps. Small and large runs are limited separately, so that
 * a small one does not wait for a queue of large ones. So are the runs that need an unresponsive shard.
 * A run that is merely slow keeps its turn, because starting more would make all of them slower.
 *
 * A queue that keeps moving is no reason to fail, so a run's timeout starts over whenever an earlier arrival is
 * served. The nodes report those of other workers and proxies. Later arrivals count only if the oldest run without a
 * reply is queued behind them: traffic that passes a stall must not keep its victims waiting.
 */
#include <stdatomic.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "proxy/core/contention.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/txn/scheduler_internal.h"
#include "proxy/upstream/upstream.h"

/* The unit of load is the work of locking one key. */
enum { BASE_LOAD = 4, LARGE_LOAD = 40, LOAD_PER_SHARD = 1000, COMMANDS_PER_LOAD = 8, BYTES_PER_LOAD = 2048 };
enum { STALL_US = 1000 * 1000, MAX_THROTTLE = 950, RECOVERY_PER_TICK = 3, CONFLICTS_PER_TURN = 8 };

enum use { LOCKED, AT_HOME, AT_HOME_OF_BATCH, USE_COUNT };

/* The runs that use the keys with one hash. */
struct claim {
    struct kw_table_node node;
    uint64_t hash;
    unsigned holders[USE_COUNT];
};

/* An element of run->claims. */
struct hold {
    struct claim *claim;
    enum use use;
};

static atomic_size_t total_load[KW_LOAD_CLASSES]; /* the sums of the schedulers' `load` */

/* ---- Claims */

static struct claim *find_claim(const struct kw_txn_scheduler *scheduler, uint64_t hash) {
    struct kw_table_node *node = kw_table_find(&scheduler->claims, &hash, sizeof(hash));
    return node ? KW_CONTAINER_OF(node, struct claim, node) : NULL;
}

static bool is_available(const struct kw_txn_scheduler *scheduler, uint64_t hash, enum use use) {
    const struct claim *claim = find_claim(scheduler, hash);
    if (!claim) return true;
    return use != LOCKED && !claim->holders[LOCKED] && !(use == AT_HOME_OF_BATCH && claim->holders[use]);
}

static void take_claim(struct kw_txn_run *run, uint64_t hash, enum use use) {
    struct hold hold = {find_claim(run->scheduler, hash), use};
    if (!hold.claim) {
        hold.claim = kw_malloc(sizeof(*hold.claim));
        *hold.claim = (struct claim){.hash = hash};
        kw_table_add(&run->scheduler->claims, &hold.claim->node, &hold.claim->hash, sizeof(hash));
    }
    hold.claim->holders[use]++;
    kw_str_append(&run->claims, &hold, sizeof(hold));
}

/* Returns true if it has dropped any. */
static bool drop_claims(struct kw_txn_run *run, bool keeps_locked) {
    struct hold *holds = (struct hold *)(void *)run->claims.data;
    size_t count = run->claims.len / sizeof(*holds), kept = 0;
    for (size_t i = 0; i < count; i++) {
        struct claim *claim = holds[i].claim;
        if (keeps_locked && holds[i].use == LOCKED) {
            holds[kept++] = holds[i];
            continue;
        }
        claim->holders[holds[i].use]--;
        if (claim->holders[LOCKED] || claim->holders[AT_HOME] || claim->holders[AT_HOME_OF_BATCH]) continue;
        kw_table_remove(&run->scheduler->claims, &claim->node);
        kw_free(claim);
    }
    run->claims.len = kept * sizeof(*holds);
    return kept < count;
}

static enum use use_of(const struct kw_txn_run *run, const struct kw_txn_key *key) {
    const uint16_t *owner = run->scheduler->worker->routes.owner;
    if (!run->spares_home || owner[key->slot] != owner[kw_txn_home_slot(run->txn)]) return LOCKED;
    return run->batch.first ? AT_HOME_OF_BATCH : AT_HOME;
}

static uint64_t token_hash(const struct kw_txn_run *run) {
    struct kw_arg prefix = kw_txn_token_prefix(run->txn);
    return kw_hash(prefix.data, prefix.len);
}

/* Returns true if `run` could use the keys of `txn` now. */
static bool can_use(const struct kw_txn_run *run, const struct kw_txn *txn) {
    const struct kw_txn_program *program = kw_txn_program_of(txn);
    for (size_t i = 0; i < program->key_count; i++) {
        if (!is_available(run->scheduler, program->keys[i]->node.hash, use_of(run, program->keys[i]))) return false;
    }
    return !run->job.takes_token || is_available(run->scheduler, token_hash(run), LOCKED);
}

static void take_claims(struct kw_txn_run *run, bool only_locked) {
    const struct kw_txn_program *program = kw_txn_program_of(run->txn);
    for (size_t i = 0; i < program->key_count; i++) {
        enum use use = use_of(run, program->keys[i]);
        if (use == LOCKED || !only_locked) take_claim(run, program->keys[i]->node.hash, use);
    }
    if (run->job.takes_token) take_claim(run, token_hash(run), LOCKED);
}

/* ---- Contention */

void kw_txn_queue_note_overlaps(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program) {
    for (size_t i = 0; i < program->key_count && scheduler->claims.count > 0; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (find_claim(scheduler, key->node.hash))
            kw_contention_add(key->slot, KW_CONTENDED, kw_worker_now_s(scheduler->worker));
    }
}

/* Among similar keys, the lowest slot wins. Proxies that chose different homes would lock each other's. */
size_t kw_txn_hottest_key(struct kw_worker *worker, const struct kw_txn_program *program) {
    uint32_t now_s = kw_worker_now_s(worker);
    unsigned highest = 0;
    size_t hottest = SIZE_MAX;
    for (size_t i = 0; i < program->key_count; i++)
        highest = MAX(kw_contention_of(program->keys[i]->slot, now_s), highest);
    for (size_t i = 0; i < program->key_count && highest >= KW_CONTENDED; i++) {
        bool is_lower = hottest == SIZE_MAX || program->keys[i]->slot < program->keys[hottest]->slot;
        if (is_lower && kw_contention_of(program->keys[i]->slot, now_s) > highest / 2) hottest = i;
    }
    return hottest;
}

/* ---- The queue */

static void dequeue(struct kw_txn_run *run) {
    if (run->is_queued) TAILQ_REMOVE(&run->scheduler->queue, run, queue_entry);
    run->is_queued = false;
}

static size_t load_of(const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_program_of(run->txn);
    return BASE_LOAD + program->key_count + program->command_count / COMMANDS_PER_LOAD +
           program->frames.len / BYTES_PER_LOAD;
}

void kw_txn_queue_note_slot(struct kw_txn_run *run, unsigned slot) {
    run->shards |= 1ULL << run->scheduler->worker->routes.owner[slot] % 64;
}

/* Returns those of `shards` that would delay a run now. */
static uint64_t unresponsive_among(const struct kw_txn_scheduler *scheduler, uint64_t shards) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker), unresponsive = 0;
    for (const struct kw_node *node = scheduler->worker->nodes; node; node = node->next) {
        uint64_t bit = 1ULL << node->index % 64;
        if (!node->serves_slots || !(shards & bit)) continue;
        bool rejects = node->outage.cause && now_us - node->outage.seen_us < KW_UNRESPONSIVE_US;
        if (rejects || !kw_node_is_responsive(node) || kw_txn_replication_is_stalled(scheduler, node))
            unresponsive |= bit;
    }
    return unresponsive;
}

static unsigned load_class_of(const struct kw_txn_run *run) {
    bool is_stalled = run->shards & run->scheduler->stalled_shards;
    return (load_of(run) >= LARGE_LOAD ? KW_LOAD_LARGE : 0) | (is_stalled ? KW_LOAD_STALLED : 0);
}

/* A worker can always use its share of the limit, because the others pass their turns on to their own runs. */
static bool has_room(const struct kw_txn_run *run) {
    const struct kw_txn_scheduler *scheduler = run->scheduler;
    const struct kw_topology *topology = scheduler->worker->topology;
    size_t limit = topology ? (size_t)topology->primary_count * (LOAD_PER_SHARD - scheduler->throttle) : SIZE_MAX;
    unsigned load_class = load_class_of(run);
    if (scheduler->load[load_class] * scheduler->worker->server->worker_count <= limit) return true;
    return atomic_load(&total_load[load_class]) < limit;
}

static void set_load(struct kw_txn_run *run, size_t load) {
    if (load == run->load) return;
    if (!run->load) run->load_class = load_class_of(run);
    run->scheduler->load[run->load_class] += load - run->load;
    atomic_fetch_add(&total_load[run->load_class], load - run->load);
    run->load = load;
}

static void take_turn(struct kw_txn_run *run) {
    take_claims(run, false);
    set_load(run, load_of(run));
}

/* Adds the queued batches after `run` that could start with it. */
static void gather(struct kw_txn_run *run) {
    struct kw_txn_run *next;
    for (struct kw_txn_run *other = TAILQ_NEXT(run, queue_entry); other; other = next) {
        next = TAILQ_NEXT(other, queue_entry);
        if (kw_txn_batch_attracts(run, other) && can_use(run, other->txn) &&
            !unresponsive_among(run->scheduler, other->shards))
            kw_txn_batch_absorb(run, other);
    }
}

/* A batch waits for the end of the loop iteration, because others may arrive in the same one. */
void kw_txn_queue_add(struct kw_txn_run *run) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    const struct kw_txn_program *program = kw_txn_program_of(run->txn);
    for (size_t i = 0; i < program->key_count; i++) kw_txn_queue_note_slot(run, program->keys[i]->slot);
    if (!kw_txn_will_lock(run->txn)) {
        kw_txn_run_wake(run);
    } else if (!run->batch.first && !scheduler->queue_due && has_room(run) && can_use(run, run->txn)) {
        take_turn(run);
        kw_txn_run_wake(run);
    } else {
        run->is_queued = true;
        run->timing.locking_since_us = kw_worker_now_us(scheduler->worker);
        TAILQ_INSERT_TAIL(&scheduler->queue, run, queue_entry);
        scheduler->queue_due |= run->batch.first != NULL;
    }
}

static bool waits_for(const struct kw_txn_run *queued, const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_program_of(run->txn);
    for (size_t i = 0; i < program->key_count && run->claims.len; i++) {
        const struct kw_txn_key *key = kw_txn_program_find_key(kw_txn_program_of(queued->txn), program->keys[i]->name);
        if (key && !is_available(run->scheduler, key->node.hash, use_of(queued, key))) return true;
    }
    return run->load && run->load_class == load_class_of(queued) && !has_room(queued);
}

void kw_txn_queue_note_served(struct kw_txn_run *run) {
    const struct kw_txn_run *head = TAILQ_FIRST(&run->scheduler->queue);
    bool has_passed = head && head->arrived_us < run->arrived_us && head->arrived_us > run->scheduler->timed_out_us;
    for (const struct kw_txn_run *earlier = head; has_passed && (earlier = LIST_NEXT(earlier, entry));)
        has_passed = !earlier->job.client && !earlier->batch.first;
    uint64_t arrived_us = has_passed && waits_for(head, run) ? head->arrived_us : run->arrived_us;
    run->scheduler->served_us = MIN(run->scheduler->served_us, arrived_us);
}

static void restart_timeouts(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); /* the latest arrival */
    for (; run && run->arrived_us >= scheduler->served_us; run = LIST_NEXT(run, entry))
        kw_txn_restart_timeout(run->txn, kw_worker_now_us(scheduler->worker));
    scheduler->served_us = UINT64_MAX;
}

/* The oldest run keeps later ones away from the keys that it will lock, so that it cannot starve. */
void kw_txn_queue_admit(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_run *next;
    restart_timeouts(scheduler);
    for (struct kw_txn_run *run = TAILQ_FIRST(&scheduler->queue); run; run = next) {
        (void)drop_claims(run, false);
        bool starts = has_room(run) && can_use(run, run->txn);
        bool is_canceled =
            starts && run->batch.first && unresponsive_among(scheduler, run->shards) && kw_txn_cancel(run->txn);
        if (starts && run->batch.first && !is_canceled) gather(run);
        if (starts && !is_canceled) take_turn(run);
        if (!starts && run == TAILQ_FIRST(&scheduler->queue)) take_claims(run, true);
        next = TAILQ_NEXT(run, queue_entry);
        if (!starts) continue;
        dequeue(run);
        kw_txn_run_wake(run);
    }
    scheduler->queue_due = false;
}

void kw_txn_queue_leave(struct kw_txn_run *run) {
    dequeue(run);
    bool frees_turn = drop_claims(run, false) || run->load > 0;
    run->scheduler->queue_due |= frees_turn && !TAILQ_EMPTY(&run->scheduler->queue);
    set_load(run, 0);
    kw_str_deinit(&run->claims);
}

void kw_txn_queue_leave_home(struct kw_txn_run *run) {
    if (run->spares_home) run->scheduler->queue_due |= drop_claims(run, true) && !TAILQ_EMPTY(&run->scheduler->queue);
    run->spares_home = false;
}

/* A run that waits for one shard or one holder must not hold back the clients that need neither. */
static void check_stall(struct kw_txn_run *run, uint64_t unresponsive) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    const struct kw_txn_summary *summary = kw_txn_summary_of(run->txn);
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    uint64_t since_us = MAX(summary->overtaken_us, run->start_us);
    /* Unlike a time limit, a count of lost attempts adapts to the speed of the nodes. */
    if (summary->conflicts >= CONFLICTS_PER_TURN) set_load(run, 0);
    if (!run->start_us || now_us - since_us < KW_UNRESPONSIVE_US) return;
    if (run->batch.count > 1 && kw_txn_cancel(run->txn)) kw_txn_run_wake(run);
    kw_txn_queue_leave_home(run);
    if (now_us - since_us < STALL_US || (!run->load && !run->claims.len)) return;
    (void)drop_claims(run, false);
    scheduler->stalled_shards |= run->shards & unresponsive;
    bool is_blocked = summary->blocked_us >= since_us + STALL_US && !(run->shards & unresponsive);
    bool has_replied = !run->job.client && !run->batch.first;
    if (is_blocked || has_replied ||
        now_us - MAX(since_us, summary->served_us) >= kw_request_timeout_us(scheduler->worker))
        kw_txn_queue_leave(run);
}

void kw_txn_queue_tick(struct kw_txn_scheduler *scheduler) {
    uint64_t unresponsive = unresponsive_among(scheduler, UINT64_MAX);
    scheduler->stalled_shards &= unresponsive;
    struct kw_txn_run *first = LIST_FIRST(&scheduler->runs);
    for (struct kw_txn_run *run = first; run; run = LIST_NEXT(run, entry)) check_stall(run, unresponsive);
    bool is_overloaded = false;
    for (struct kw_txn_run *run = first; run; run = LIST_NEXT(run, entry)) {
        is_overloaded |= kw_worker_now_us(scheduler->worker) - kw_txn_summary_of(run->txn)->late_us < STALL_US / 2;
        if (!run->load || run->load_class == load_class_of(run)) continue;
        set_load(run, 0);
        set_load(run, load_of(run));
    }
    restart_timeouts(scheduler);
    /* As in TCP, the limit falls multiplicatively while runs miss their deadlines, and then rises additively. */
    if (is_overloaded)
        scheduler->throttle += (MAX_THROTTLE - scheduler->throttle) / 4;
    else
        scheduler->throttle -=
            first && scheduler->throttle > RECOVERY_PER_TICK ? RECOVERY_PER_TICK : scheduler->throttle;
    scheduler->queue_due |= !TAILQ_EMPTY(&scheduler->queue);
}
