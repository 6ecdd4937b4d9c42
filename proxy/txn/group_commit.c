/*
 * Runs several transactions as one batch, so that they share its steps and its waits for replicas. Concatenating their
 * commands gives a valid serial order, so the nodes and a recovery see an ordinary transaction.
 *
 * A batch starts with the transactions that one client has pipelined. If they use a contended key, it moves to one
 * worker that all clients share. There, it absorbs the batches that have queued up on the same key (key_queue.c). No
 * batch ever waits for more members.
 *
 * Members must not suffer from each other. Each one gets its reply as soon as its own shards have run it. If the batch
 * fails or stalls before its commit point, each one goes back to its pipeline and runs alone.
 */
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active.h"
#include "proxy/request/async.h"
#include "proxy/txn/scheduler_internal.h"

/* A node runs its part of a batch in one step, and serves nobody else meanwhile. */
enum { MAX_KEYS = 1000, MAX_BYTES = 256 * 1024 };

/* ---- Batches */

static struct kw_txn_batch batch_of(struct kw_queued_txn *queued) {
    return (struct kw_txn_batch){queued, queued, 1, queued->job.program.key_count, queued->job.program.frames.len};
}

static bool can_append(const struct kw_txn_batch *batch, const struct kw_txn_batch *other) {
    return batch->first->job.program.resp == other->first->job.program.resp &&
           batch->first->replicas == other->first->replicas && batch->keys + other->keys <= MAX_KEYS &&
           batch->bytes + other->bytes <= MAX_BYTES;
}

static void append(struct kw_txn_batch *batch, struct kw_txn_batch other) {
    *(batch->first ? &batch->last->next : &batch->first) = other.first;
    batch->last = other.last;
    batch->count += other.count;
    batch->keys += other.keys;
    batch->bytes += other.bytes;
}

/* ---- On the client's worker */

bool kw_txn_batch_has_room(const struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *queued) {
    const struct kw_txn_batch *batch = &scheduler->pipelined, other = batch_of((struct kw_queued_txn *)queued);
    return !batch->first || can_append(batch, &other);
}

void kw_txn_batch_add(struct kw_txn_scheduler *scheduler, struct kw_queued_txn *queued) {
    kw_request_begin_async(scheduler->worker, queued->job.client);
    append(&scheduler->pipelined, batch_of(queued));
}

static void finish_member(struct kw_worker *worker, void *ctx) {
    struct kw_queued_txn *queued = ctx;
    struct kw_request *client = queued->job.client;
    struct kw_str reply = queued->reply;
    queued->reply = (struct kw_str){0};
    if (reply.len) {
        worker->stats.txns_merged += queued->was_merged;
        kw_txn_finish_request(worker, &queued->job, &queued->job.program, &queued->summary, &queued->timing, &reply);
    } else {
        queued->may_merge = queued->is_started = false;
        kw_request_end_async(worker, client);
        if (client->pipeline)
            kw_dispatch_retry_now(client->pipeline);
        else
            kw_request_free(worker, client);
    }
    kw_str_deinit(&reply);
}

/* ---- On the batch's worker */

static void start_batch(struct kw_worker *worker, void *ctx) {
    struct kw_txn_scheduler *scheduler = kw_txn_scheduler_of(worker);
    struct kw_txn_time time = kw_txn_now(worker);
    struct kw_txn_batch batch = {0};
    struct kw_txn_program program = {.is_multi = true};
    for (struct kw_queued_txn *queued = ctx; queued; queued = queued->next) {
        append(&batch, batch_of(queued));
        queued->arrived_us = time.now_us;
        queued->first_command = program.command_count;
        program.resp = queued->job.program.resp;
        kw_txn_program_append(&program, &queued->job.program);
    }
    KW_ASSERT(batch.first && program.key_count > 0);
    if (worker != batch.first->worker) kw_txn_queue_note_overlaps(scheduler, &program);
    size_t hottest = kw_txn_hottest_key(worker, &program);
    program.home_key = hottest == SIZE_MAX ? 0 : hottest;
    struct kw_txn_options options = kw_txn_default_options(worker, batch.first->replicas);
    options.is_merged = true;
    struct kw_txn_run *run = kw_txn_run_new(scheduler, kw_txn_new(&program, &options, &time), batch.first->replicas);
    run->batch = batch;
    run->spares_home = true;
    kw_txn_queue_add(run);
}

static bool uses_shard(const struct kw_worker *worker, const struct kw_txn_program *program, unsigned slot,
                       bool other) {
    for (size_t i = 0; i < program->key_count; i++) {
        if ((worker->routes.owner[program->keys[i]->slot] == worker->routes.owner[slot]) != other) return true;
    }
    return false;
}

/* Batches on different workers would compete for their locks. The first worker has more duties than the last one. */
void kw_txn_batch_submit(struct kw_txn_scheduler *scheduler) {
    struct kw_worker *worker = scheduler->worker, *shared = &worker->server->workers[worker->server->worker_count - 1];
    struct kw_queued_txn *first = scheduler->pipelined.first;
    KW_ASSERT(first);
    bool is_contended = false;
    scheduler->pipelined = (struct kw_txn_batch){0};
    for (const struct kw_queued_txn *queued = first; queued; queued = queued->next) {
        const struct kw_txn_program *program = &queued->job.program;
        if (!program->writes || !uses_shard(worker, program, program->keys[0]->slot, true)) continue;
        kw_txn_queue_note_overlaps(scheduler, program);
        is_contended |= kw_txn_hottest_key(worker, program) != SIZE_MAX;
    }
    if (!is_contended && !first->next)
        kw_txn_scheduler_start(worker, &first->job);
    else if (!is_contended || worker == shared || !kw_mailbox_call(&shared->mailbox, start_batch, first))
        start_batch(worker, first);
}

/* Unrelated batches gain little from each other. One without a key on the home shard must not depend on that shard. */
bool kw_txn_batch_attracts(const struct kw_txn_run *run, const struct kw_txn_run *other) {
    const struct kw_txn_program *program = kw_txn_program_of(run->txn), *later = kw_txn_program_of(other->txn);
    if (!other->batch.first || !can_append(&run->batch, &other->batch)) return false;
    for (size_t i = 0; i < later->key_count; i++) {
        if (kw_txn_program_find_key(program, later->keys[i]->name))
            return uses_shard(run->scheduler->worker, later, kw_txn_home_slot(run->txn), false);
    }
    return false;
}

void kw_txn_batch_absorb(struct kw_txn_run *run, struct kw_txn_run *other) {
    for (struct kw_queued_txn *queued = other->batch.first; queued; queued = queued->next)
        queued->first_command += kw_txn_program_of(run->txn)->command_count;
    kw_txn_absorb(run->txn, other->txn);
    append(&run->batch, other->batch);
    kw_txn_run_free(other);
}

/* Sets the member's reply, which stays empty if the batch was canceled. Returns false if it is not known yet. */
static bool set_outcome(const struct kw_txn_run *run, struct kw_queued_txn *queued, const struct kw_str *batch_reply) {
    const struct kw_txn_program *program = &queued->job.program;
    queued->summary = *kw_txn_summary_of(run->txn);
    if (queued->summary.canceled) return true;
    if (program->is_multi) kw_str_resp_array(&queued->reply, program->command_count);
    queued->summary.ran =
        kw_txn_append_results(run->txn, queued->first_command, program->command_count, &queued->reply);
    if (!queued->summary.ran) kw_str_clear(&queued->reply);
    if (!queued->summary.ran && batch_reply) kw_str_append(&queued->reply, batch_reply->data, batch_reply->len);
    uint64_t waited_us = kw_worker_now_us(run->scheduler->worker) - queued->arrived_us - run->timing.commands_us;
    queued->timing = run->timing;
    if (queued->timing.lock_us > waited_us) queued->timing.lock_us = waited_us; /* the first member has waited longer */
    queued->was_merged = run->batch.count > 1;
    return queued->reply.len > 0;
}

void kw_txn_batch_report(struct kw_txn_run *run, const struct kw_str *reply) {
    if (!reply && !kw_txn_is_committed(run->txn) && !kw_txn_summary_of(run->txn)->canceled) return;
    for (struct kw_queued_txn **at = &run->batch.first, *queued; (queued = *at);) {
        if (!set_outcome(run, queued, reply)) {
            at = &queued->next;
            continue;
        }
        *at = queued->next;
        if (queued->worker == run->scheduler->worker) {
            finish_member(queued->worker, queued);
        } else {
            bool posted = kw_mailbox_call(&queued->worker->mailbox, finish_member, queued);
            KW_ASSERT(posted); /* a worker never exits with asynchronous requests pending */
        }
    }
}
