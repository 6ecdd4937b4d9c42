/*
 * When a batch's turn comes (queue.c), it absorbs the queued batches with the same home shard. Every member needs that
 * shard anyway, so its stall delays no other client. If another shard stalls, the batch is regrouped. jobs/batch.c
 * describes the rest of a batch's life.
 */
#include "proxy/txn/queue/merge.h"

#include <string.h>
#include <sys/param.h>

#include "proxy/core/worker.h"
#include "proxy/txn/load/conflict_rate.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/load/reply_size.h"

/* A node runs its part of a batch in one step, and serves nobody else meanwhile. */
enum { MAX_BYTES = 256 * 1024, MAX_REPLY_BYTES = 1024 * 1024 };
/*
 * A batch of this size absorbs only those that would wait for one of its keys. More members would save few steps, and
 * the chance that a batch meets another one's locks grows with the square of their size.
 */
enum { FULL_COUNT = 24, FULL_KEYS = 100 };

/* ---- Batches */

struct kw_txn_batch kw_txn_merge_batch_of(struct kw_queued_txn *queued) {
    return (struct kw_txn_batch){.first = queued,
                                 .last = queued,
                                 .count = 1,
                                 .max_count = queued->max_batch_count,
                                 .keys = queued->job.program.key_count,
                                 .bytes = queued->job.program.frames.len,
                                 .reply_bytes = kw_txn_reply_size_predict(queued->shape),
                                 .oldest_us = queued->order.since_us,
                                 .newest_us = queued->order.since_us};
}

/* Returns the totals of both batches, without linking their members. */
static struct kw_txn_batch sum_of(struct kw_txn_batch batch, const struct kw_txn_batch *other) {
    if (!batch.first) return *other;
    batch.last = other->last;
    batch.count += other->count;
    batch.max_count = MIN(batch.max_count, other->max_count);
    batch.keys += other->keys;
    batch.bytes += other->bytes;
    batch.oldest_us = MIN(batch.oldest_us, other->oldest_us);
    batch.newest_us = MAX(batch.newest_us, other->newest_us);
    /* The predictions may have improved while `other` was queued. */
    const struct kw_queued_txn *queued = other->first;
    for (size_t i = 0; i < other->count; i++, queued = queued->next) {
        KW_ASSERT(queued);
        batch.reply_bytes += kw_txn_reply_size_predict(queued->shape);
    }
    return batch;
}

static bool are_compatible(const struct kw_txn_program *a, const struct kw_txn_program *b) {
    const struct kw_str *prefix = &a->prefetch_prefix;
    if (a->resp != b->resp || a->needs_hops != b->needs_hops || prefix->len != b->prefetch_prefix.len) return false;
    return prefix->len == 0 || memcmp(prefix->data, b->prefetch_prefix.data, prefix->len) == 0;
}

bool kw_txn_merge_can_append(const struct kw_worker *worker, const struct kw_txn_batch *batch,
                             const struct kw_txn_batch *other) {
    if (!are_compatible(&batch->first->job.program, &other->first->job.program) ||
        !kw_durability_equals(batch->first->durability, other->first->durability))
        return false;
    struct kw_txn_batch sum = sum_of(*batch, other);
    /* A batch times out with its newest member. */
    bool has_one_deadline = sum.newest_us - sum.oldest_us <= kw_request_timeout_us(worker) / KW_TXN_GRACE_FRACTION;
    return has_one_deadline && sum.count <= sum.max_count && sum.keys <= KW_TXN_MERGE_MAX_KEYS &&
           sum.bytes <= MAX_BYTES && sum.reply_bytes <= MAX_REPLY_BYTES;
}

void kw_txn_merge_append(struct kw_txn_batch *batch, struct kw_txn_batch other) {
    if (batch->first) batch->last->next = other.first;
    *batch = sum_of(*batch, &other);
}

/* ---- Runs */

static bool has_key_on_shard_of(const struct kw_worker *worker, const struct kw_txn_program *program, unsigned slot) {
    for (size_t i = 0; i < program->key_count; i++) {
        if (worker->routes.owner[program->keys[i]->slot] == worker->routes.owner[slot]) return true;
    }
    return false;
}

/* Returns true if the runs would otherwise take turns on a key. */
static bool competes_with(const struct kw_txn_run *run, const struct kw_txn_run *other) {
    const struct kw_txn_program *program = kw_txn_get_program(run->txn), *later = kw_txn_get_program(other->txn);
    for (size_t i = 0; i < later->key_count && run->access == KW_TXN_LOCKS; i++) {
        if (kw_txn_program_find_key(program, later->keys[i]->name)) return true;
    }
    return false;
}

/* Returns true if an unresponsive shard delays some members of the batch, but not all. */
static bool is_partly_delayed(const struct kw_txn_run *run) {
    uint64_t some = 0, all = UINT64_MAX;
    if (!kw_txn_run_delayed_by(run)) return false;
    for (const struct kw_queued_txn *queued = run->batch.first; queued; queued = queued->next) {
        uint64_t shards = kw_txn_load_shards(run->scheduler->worker, &queued->job.program).bits;
        some |= shards;
        all &= shards;
    }
    return some & ~all & run->scheduler->unresponsive_shards;
}

bool kw_txn_merge_is_worthwhile(const struct kw_txn_run *run) {
    enum { MIN_COUNT = 4 }; /* fewer members rarely share a shard other than their home */
    return kw_txn_conflict_rate_allows(run->scheduler, MIN_COUNT * run->batch.keys);
}

bool kw_txn_merge_attracts(const struct kw_txn_run *run, const struct kw_txn_run *other) {
    const struct kw_worker *worker = run->scheduler->worker;
    if (!other->batch.first || run->access != other->access) return false;
    if (!kw_txn_merge_can_append(worker, &run->batch, &other->batch)) return false;
    if (kw_txn_run_delayed_by(run) != kw_txn_run_delayed_by(other) || is_partly_delayed(other)) return false;
    bool is_related = competes_with(run, other);
    /* A lock on one key restarts the entire batch, which must not keep happening to members without that key. */
    bool is_disputed = run->has_disputed_key || other->has_disputed_key;
    if (is_disputed && (!is_related || run->has_unrelated)) return false;
    /* It would have to wait for this batch anyway, so it can adopt its home, unless it has no need for that shard. */
    if (is_related) return has_key_on_shard_of(worker, kw_txn_get_program(other->txn), kw_txn_home_slot(run->txn));

    size_t key_count = run->batch.keys + other->batch.keys;
    if (run->batch.count >= FULL_COUNT || key_count > FULL_KEYS) return false;
    if (kw_txn_run_home_shard(run) != kw_txn_run_home_shard(other)) return false;
    if (run->access != KW_TXN_LOCKS) return true;
    return kw_txn_merge_is_worthwhile(other) && kw_txn_conflict_rate_allows(run->scheduler, key_count);
}

void kw_txn_merge_absorb(struct kw_txn_run *run, struct kw_txn_run *other) {
    run->has_unrelated = run->has_unrelated || !competes_with(run, other);
    run->has_disputed_key |= other->has_disputed_key;
    run->joins_clients |= run->batch.first->client_id != other->batch.first->client_id;
    run->shards.count += (unsigned)__builtin_popcountll(other->shards.bits & ~run->shards.bits);
    run->shards.bits |= other->shards.bits;
    for (struct kw_queued_txn *queued = other->batch.first; queued; queued = queued->next)
        queued->first_command += kw_txn_get_program(run->txn)->command_count;
    kw_txn_absorb(run->txn, other->txn);
    kw_txn_merge_append(&run->batch, other->batch);
}

bool kw_txn_merge_regroup(struct kw_txn_run *run) {
    if (!run->batch.first || !is_partly_delayed(run) || !kw_txn_cancel(run->txn)) return false;
    const struct kw_txn_scheduler *scheduler = run->scheduler;
    uint64_t first_shards = kw_txn_load_shards(scheduler->worker, &run->batch.first->job.program).bits;
    /* The members of one pipeline would otherwise form the same batch again. */
    for (struct kw_queued_txn *queued = run->batch.first; queued; queued = queued->next) {
        uint64_t shards = kw_txn_load_shards(scheduler->worker, &queued->job.program).bits;
        queued->order.keeps_apart = (shards ^ first_shards) & scheduler->unresponsive_shards;
    }
    run->regroups = true;
    return true;
}
