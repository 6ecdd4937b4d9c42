/*
 * Makes a worker's transactions take turns on a key, instead of competing for its lock on the node. This is only an
 * optimization: the nodes' locks keep transactions apart.
 *
 * A run claims its keys when it starts. Runs that do not lock a key, because it is on their home shard, can share it.
 * Batches take turns on such a key too, but only until their commit point. The ones that have queued up in the meantime
 * then start as one (merge.c). While a home shard is saturated, batches take turns on that entire shard in the same
 * way, so that they merge even without a common key.
 *
 * Each queued run waits in one line: that of a key, or else that of the similar runs with the same home shard. Only the
 * first run of a line is examined, and only when a claim on its key ends or the nodes have room (load/load.c). The cost
 * of a turn therefore does not depend on the length of the queue.
 */
#include "proxy/txn/queue/queue.h"

#include "base/alloc.h"
#include "base/hash.h"
#include "proxy/core/contention.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/conflict_rate.h"
#include "proxy/txn/load/hot_key.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/load/saturation.h"
#include "proxy/txn/queue/merge.h"
#include "proxy/txn/runs/clock.h"

enum {
    CONFLICTS_PER_TURN = 8,
    SKIPS_PER_MEMBER = 8, /* the waiters that a batch may pass over for each one that it absorbs */
};

enum use { LOCKED, AT_HOME, AT_HOME_OF_BATCH, USE_COUNT };

TAILQ_HEAD(kw_txn_lines, kw_txn_line);

struct kw_txn_queue {
    struct kw_table lines;                              /* owned; by their hashes */
    struct kw_txn_lines due_lines;                      /* their first run must be examined */
    struct kw_txn_lines crowded_lines[KW_LOAD_CLASSES]; /* it waits for room in this class */
};

/* The runs that use or wait for the keys with one hash. It is freed when there are none. */
struct kw_txn_line {
    struct kw_table_node node;
    uint64_t hash;
    unsigned holders[USE_COUNT];
    TAILQ_HEAD(, kw_txn_run) waiters;
    TAILQ_ENTRY(kw_txn_line) entry;
    struct kw_txn_lines *list; /* the scheduler's list that has it; NULL if it is empty or waits for its holders */
};

struct claim {
    uint64_t hash;
    enum use use;
};

/* An element of run->claims. */
struct hold {
    struct kw_txn_line *line;
    enum use use;
};

/* ---- Lines */

static struct kw_txn_line *find_line(const struct kw_txn_scheduler *scheduler, uint64_t hash) {
    struct kw_table_node *node = kw_table_find(&scheduler->queue->lines, &hash, sizeof(hash));
    return node ? KW_CONTAINER_OF(node, struct kw_txn_line, node) : NULL;
}

static struct kw_txn_line *get_line(struct kw_txn_scheduler *scheduler, uint64_t hash) {
    struct kw_txn_line *line = find_line(scheduler, hash);
    if (line) return line;
    line = kw_malloc(sizeof(*line));
    *line = (struct kw_txn_line){.hash = hash};
    TAILQ_INIT(&line->waiters);
    kw_table_add(&scheduler->queue->lines, &line->node, &line->hash, sizeof(hash));
    return line;
}

static void set_list(struct kw_txn_line *line, struct kw_txn_lines *list) {
    if (line->list == list) return;
    if (line->list) TAILQ_REMOVE(line->list, line, entry);
    if (list) TAILQ_INSERT_TAIL(list, line, entry);
    line->list = list;
}

/* Has the line's first run examined again, or frees an unused line. */
static void update_line(struct kw_txn_scheduler *scheduler, struct kw_txn_line *line) {
    if (!TAILQ_EMPTY(&line->waiters)) {
        if (!line->list) set_list(line, &scheduler->queue->due_lines);
        scheduler->queue_due = true;
        return;
    }
    set_list(line, NULL);
    if (line->holders[LOCKED] || line->holders[AT_HOME] || line->holders[AT_HOME_OF_BATCH]) return;
    kw_table_remove(&scheduler->queue->lines, &line->node);
    kw_free(line);
}

/* `line` is NULL if the run stops waiting. */
static void move_to(struct kw_txn_run *run, struct kw_txn_line *line) {
    if (run->line == line) return;
    if (run->line) {
        TAILQ_REMOVE(&run->line->waiters, run, line_entry);
        update_line(run->scheduler, run->line);
    }
    if (line) TAILQ_INSERT_TAIL(&line->waiters, run, line_entry);
    run->line = line;
}

static void make_due(struct kw_txn_scheduler *scheduler, struct kw_txn_lines *list) {
    scheduler->queue_due |= !TAILQ_EMPTY(list);
    while (!TAILQ_EMPTY(list)) set_list(TAILQ_FIRST(list), &scheduler->queue->due_lines);
}

/* ---- Claims */

/*
 * The pops of blocked clients take turns only among themselves. A transaction that trims a list waits on the node for
 * those clients. If it had the turn that a BLMOVE needs, each would wait for the other.
 */
static uint64_t hash_for_pops(const struct kw_txn_key *key) {
    return ~key->node.hash;
}

/*
 * The batches that need an unresponsive shard take turns only among themselves. If one of them had the turn of a
 * leaderboard, the users on all other shards would wait for it.
 */
static struct claim key_claim(const struct kw_txn_run *run, const struct kw_txn_key *key) {
    const uint16_t *owner = run->scheduler->worker->routes.owner;
    uint64_t hash = run->job.on_reply ? hash_for_pops(key) : key->node.hash;
    if (!run->spares_home || owner[key->slot] != owner[kw_txn_home_slot(run->txn)]) return (struct claim){hash, LOCKED};
    if (!run->batch.first) return (struct claim){hash, AT_HOME};
    return (struct claim){hash ^ kw_txn_run_delayed_by(run), AT_HOME_OF_BATCH};
}

/* Returns the hash of the line in which the run meets those that it can merge with. */
static uint64_t meeting_hash(const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    if (run->has_disputed_key && run->batch.first) return key_claim(run, program->keys[program->home_key]).hash;
    const unsigned traits[] = {kw_txn_run_home_shard(run),
                               run->access,
                               run->is_large,
                               run->batch.first != NULL,
                               run->batch.max_count == SIZE_MAX,
                               run->durability.replicas,
                               run->durability.in_sync,
                               run->durability.is_auto,
                               program->needs_hops,
                               (unsigned)program->resp};
    return kw_hash(traits, sizeof(traits)) ^ kw_txn_run_delayed_by(run);
}

/* Sets the claim with this index among those that `run` needs to execute `txn`. Returns false after the last one. */
static bool claim_at(const struct kw_txn_run *run, const struct kw_txn *txn, size_t index, struct claim *claim) {
    const struct kw_txn_program *program = kw_txn_get_program(txn);
    if (run->access != KW_TXN_LOCKS || index > program->key_count) return false;
    if (index < program->key_count) {
        *claim = key_claim(run, program->keys[index]);
    } else if (run->takes_home_turn) {
        *claim = (struct claim){meeting_hash(run), AT_HOME_OF_BATCH};
    } else if (run->job.takes_token) {
        *claim = (struct claim){kw_hash("", 0), LOCKED}; /* stands for the token */
    } else {
        return false;
    }
    return true;
}

static bool is_available(const struct kw_txn_line *line, enum use use) {
    if (line->holders[LOCKED]) return false;
    if (use == AT_HOME) return true;
    if (line->holders[AT_HOME_OF_BATCH]) return false;
    return use == AT_HOME_OF_BATCH || !line->holders[AT_HOME];
}

/* Returns a line whose holders keep `run` from using the keys of `txn`, preferably its current one, or NULL. */
static struct kw_txn_line *find_obstacle(const struct kw_txn_run *run, const struct kw_txn *txn) {
    struct kw_txn_line *obstacle = NULL;
    struct claim claim;
    for (size_t i = 0; claim_at(run, txn, i, &claim); i++) {
        if (obstacle && (!run->line || run->line->hash != claim.hash)) continue;
        struct kw_txn_line *line = find_line(run->scheduler, claim.hash);
        if (line && !is_available(line, claim.use)) obstacle = line;
    }
    return obstacle;
}

static void take_claims(struct kw_txn_run *run, bool only_locked) {
    struct claim claim;
    for (size_t i = 0; claim_at(run, run->txn, i, &claim); i++) {
        if (only_locked && claim.use != LOCKED) continue;
        struct hold hold = {get_line(run->scheduler, claim.hash), claim.use};
        hold.line->holders[hold.use]++;
        kw_str_append(&run->claims, &hold, sizeof(hold));
    }
}

static void drop_claims(struct kw_txn_run *run, bool keeps_locked) {
    struct hold *holds = (struct hold *)(void *)run->claims.data;
    size_t count = run->claims.len / sizeof(*holds), kept = 0;
    for (size_t i = 0; i < count; i++) {
        if (keeps_locked && holds[i].use == LOCKED) {
            holds[kept++] = holds[i];
            continue;
        }
        holds[i].line->holders[holds[i].use]--;
        update_line(run->scheduler, holds[i].line);
    }
    run->claims.len = kept * sizeof(*holds);
    /* The oldest run can be in another line than that of the key that it needs. */
    run->scheduler->queue_due |= kept < count && !TAILQ_EMPTY(&run->scheduler->queued);
}

/* ---- Contention */

void kw_txn_queue_note_overlaps(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program) {
    for (size_t i = 0; i < program->key_count && scheduler->queue->lines.count > 0; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (find_line(scheduler, key->node.hash) || find_line(scheduler, hash_for_pops(key)))
            kw_contention_add(key->slot, KW_CONTENDED, kw_worker_now_s(scheduler->worker));
    }
}

/* ---- Arrival */

void kw_txn_queue_init(struct kw_txn_scheduler *scheduler) {
    scheduler->queue = kw_calloc(1, sizeof(*scheduler->queue));
    TAILQ_INIT(&scheduler->queue->due_lines);
    for (unsigned i = 0; i < KW_LOAD_CLASSES; i++) TAILQ_INIT(&scheduler->queue->crowded_lines[i]);
}

void kw_txn_queue_deinit(struct kw_txn_scheduler *scheduler) {
    kw_table_deinit(&scheduler->queue->lines);
    kw_free(scheduler->queue);
}

static void join_meeting_line(struct kw_txn_run *run) {
    move_to(run, get_line(run->scheduler, meeting_hash(run)));
    if (run == TAILQ_FIRST(&run->line->waiters)) update_line(run->scheduler, run->line);
}

static bool has_room(const struct kw_txn_run *run) {
    return run->access == KW_TXN_ONE_STEP || kw_txn_load_has_room(run->scheduler, kw_txn_load_class(run));
}

static void take_turn(struct kw_txn_run *run) {
    take_claims(run, false);
    kw_txn_load_add(run);
    kw_txn_run_wake(run);
}

static enum kw_txn_access access_of(const struct kw_txn_run *run) {
    if (kw_txn_will_lock(run->txn)) return KW_TXN_LOCKS;
    if (run->shards.count > 1 && !kw_txn_get_program(run->txn)->writes) return KW_TXN_WATCHES;
    return KW_TXN_ONE_STEP;
}

static bool may_skip_queue(const struct kw_txn_run *run) {
    /* A batch waits at least for the end of the loop iteration, because others may arrive in the same one. */
    if (run->batch.first) return false;
    bool would_overtake = run->scheduler->queue_due && run->access != KW_TXN_ONE_STEP;
    if (would_overtake) return false;
    return has_room(run) && !find_obstacle(run, run->txn);
}

/* A part of a split batch is likely to wait for a lock, like one with a disputed key. A large batch is full anyway. */
static bool should_take_home_turn(const struct kw_txn_run *run) {
    if (!run->batch.first || run->batch.max_count != SIZE_MAX || run->is_large || run->has_disputed_key) return false;
    return kw_txn_saturation_is_reached(run) && kw_txn_merge_is_worthwhile(run);
}

void kw_txn_queue_add(struct kw_txn_run *run) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    run->shards = kw_txn_load_shards(scheduler->worker, program);
    run->is_large = kw_txn_load_is_large(program);
    run->access = access_of(run);
    run->has_disputed_key = run->access == KW_TXN_LOCKS && kw_txn_hot_key_is_disputed(scheduler->worker, program);
    run->takes_home_turn = should_take_home_turn(run);
    if (may_skip_queue(run)) {
        take_turn(run);
        return;
    }
    run->timing.locking_since_us = kw_worker_now_us(scheduler->worker);
    LIST_REMOVE(run, entry);
    TAILQ_INSERT_TAIL(&scheduler->queued, run, queue_entry);
    join_meeting_line(run);
}

/* ---- Departure */

static void dequeue(struct kw_txn_run *run) {
    if (!run->line) return;
    move_to(run, NULL);
    TAILQ_REMOVE(&run->scheduler->queued, run, queue_entry);
    LIST_INSERT_HEAD(&run->scheduler->runs, run, entry);
}

void kw_txn_queue_leave(struct kw_txn_run *run) {
    dequeue(run);
    drop_claims(run, false);
    kw_txn_load_remove(run);
    kw_str_deinit(&run->claims);
}

void kw_txn_queue_leave_home(struct kw_txn_run *run) {
    if (run->spares_home) drop_claims(run, true);
    run->spares_home = false;
}

void kw_txn_queue_end_home_turn(struct kw_txn_run *run) {
    bool has_turn = run->takes_home_turn && run->spares_home && run->claims.len > 0;
    run->takes_home_turn = false;
    if (!has_turn) return;
    drop_claims(run, false);
    take_claims(run, false);
}

/* Ends the wait of a run that will send no step. */
static void dismiss(struct kw_txn_run *run) {
    kw_txn_queue_leave(run);
    kw_txn_run_wake(run);
}

/* Adds the batches of one line that could start with `run`, from `other` on. */
static void gather_from(struct kw_txn_run *run, struct kw_txn_run *other) {
    struct kw_txn_run *next;
    for (size_t skips = SKIPS_PER_MEMBER; other && skips > 0; other = next) {
        next = TAILQ_NEXT(other, line_entry);
        if (kw_txn_merge_attracts(run, other) && !find_obstacle(run, other->txn)) {
            kw_txn_merge_absorb(run, other);
            kw_txn_queue_leave(other);
            kw_txn_run_free(other);
            skips += SKIPS_PER_MEMBER;
        } else {
            skips--;
        }
    }
}

static void gather_line(struct kw_txn_run *run, uint64_t hash) {
    const struct kw_txn_line *line = find_line(run->scheduler, hash);
    if (line) gather_from(run, TAILQ_FIRST(&line->waiters));
}

static void start(struct kw_txn_run *run) {
    struct kw_txn_run *follower = TAILQ_NEXT(run, line_entry);
    struct kw_txn_time time = kw_txn_clock_now(run->scheduler->worker);
    if (kw_txn_is_overdue(run->txn, &time) || kw_txn_merge_regroup(run)) {
        dismiss(run);
        return;
    }
    dequeue(run);
    if (run->batch.first) {
        struct claim claim;
        gather_from(run, follower);
        for (size_t i = 0; claim_at(run, run->txn, i, &claim); i++) gather_line(run, claim.hash);
        gather_line(run, meeting_hash(run));
        kw_txn_conflict_rate_note_start(run);
    }
    take_turn(run);
}

/* Starts the line's first run, or finds out what it must wait for. */
static void advance(struct kw_txn_line *line) {
    struct kw_txn_run *run = TAILQ_FIRST(&line->waiters);
    struct kw_txn_line *obstacle = find_obstacle(run, run->txn);
    unsigned load_class = kw_txn_load_class(run);
    set_list(line, NULL);
    if (obstacle) {
        move_to(run, obstacle);
    } else if (has_room(run)) {
        start(run);
    } else if (load_class & KW_LOAD_STALLED && line->hash != meeting_hash(run)) {
        join_meeting_line(run); /* the others in this line may not need that shard */
    } else {
        set_list(line, &run->scheduler->queue->crowded_lines[load_class]);
    }
}

/* The oldest run keeps later ones away from the keys that it will lock, so that it cannot starve. */
static void admit_oldest(struct kw_txn_scheduler *scheduler) {
    for (struct kw_txn_run *run; (run = TAILQ_FIRST(&scheduler->queued));) {
        drop_claims(run, false);
        if (!has_room(run) || find_obstacle(run, run->txn)) {
            if (!(kw_txn_load_class(run) & KW_LOAD_STALLED)) take_claims(run, true);
            return;
        }
        start(run);
    }
}

void kw_txn_queue_admit(struct kw_txn_scheduler *scheduler) {
    admit_oldest(scheduler);
    for (unsigned load_class = 0; load_class < KW_LOAD_CLASSES; load_class++) {
        const struct kw_txn_lines *crowded = &scheduler->queue->crowded_lines[load_class];
        while (!TAILQ_EMPTY(crowded) && kw_txn_load_has_room(scheduler, load_class)) advance(TAILQ_FIRST(crowded));
    }
    while (!TAILQ_EMPTY(&scheduler->queue->due_lines)) advance(TAILQ_FIRST(&scheduler->queue->due_lines));
    scheduler->queue_due = false;
}

/* ---- Stalls */

/* A run that waits for one shard or one holder must not hold back the clients that need neither. */
static void check_stall(struct kw_txn_run *run) {
    struct kw_worker *worker = run->scheduler->worker;
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    uint64_t stalled_us = kw_txn_run_stalled_us(run), since_us = kw_worker_now_us(worker) - stalled_us;
    /* Unlike a time limit, a count of lost attempts adapts to the speed of the nodes. */
    if (summary->conflicts >= CONFLICTS_PER_TURN) kw_txn_load_remove(run);
    if (kw_txn_merge_regroup(run)) kw_txn_run_wake(run);
    /* The members that do not need that shard have their replies, and may be back for the same keys. */
    if (run->batch.count > 1 && kw_txn_run_delayed_by(run) && kw_txn_is_committed(run->txn)) drop_claims(run, false);
    if (stalled_us < KW_UNRESPONSIVE_US) return;
    kw_txn_queue_leave_home(run);
    if (stalled_us < KW_TXN_STALL_US) return;
    drop_claims(run, false);
    bool is_blocked = summary->blocked_us >= since_us + KW_TXN_STALL_US && !kw_txn_run_delayed_by(run);
    bool has_replied = !run->job.client && !run->batch.first;
    if (is_blocked || has_replied || stalled_us >= kw_request_timeout_us(worker)) kw_txn_load_remove(run);
}

void kw_txn_queue_tick(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_time time = kw_txn_clock_now(scheduler->worker);
    for (struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); run; run = LIST_NEXT(run, entry)) check_stall(run);
    for (struct kw_txn_run *run = TAILQ_FIRST(&scheduler->queued), *next; run; run = next) {
        next = TAILQ_NEXT(run, queue_entry);
        if (kw_txn_is_overdue(run->txn, &time)) dismiss(run);
    }
    /* A line's first run may be in another class by now. */
    for (unsigned i = 0; i < KW_LOAD_CLASSES; i++) make_due(scheduler, &scheduler->queue->crowded_lines[i]);
    scheduler->queue_due |= !TAILQ_EMPTY(&scheduler->queued);
}
