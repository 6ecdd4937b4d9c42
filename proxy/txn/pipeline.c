/*
 * A transaction's request is parked in pipeline->active from its arrival until its reply, where it holds back later
 * requests for any of its slots. The pass that finds nothing ahead of it starts it. The transactions that one pass
 * starts on the same slot become one batch (batch.c), so they need not wait for each other.
 */
#include "proxy/txn/pipeline.h"

#include "base/alloc.h"
#include "cluster/txn/shortcuts.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active_list.h"
#include "proxy/request/order.h"
#include "proxy/txn/internal.h"
#include "proxy/txn/script_strategy.h"

enum {
    MAX_READING_TXNS = 16, /* of one client; each one watches its keys on connections of its own */
    MAX_QUEUED_BYTES =
        256 * 1024, /* the commands after a larger transaction stay in the socket until it has finished */
};

/* A transaction that may use any key, or that shares state with the client's next commands, runs alone. */
static bool runs_alone(const struct kw_txn_job *job) {
    const struct kw_pipeline *pipeline = job->client->pipeline;
    return job->program.has_undeclared || job->is_node_wide || job->program.key_count == 0 || job->watches ||
           pipeline->tracking || pipeline->no_touch || (pipeline->cold && pipeline->cold->capture) ||
           job->program.frames.len > MAX_QUEUED_BYTES;
}

static bool try_merge(struct kw_worker *worker, struct kw_txn_job *job) {
    if (!worker->server->may_lock || !kw_shortcuts_allow(KW_SHORTCUT_MERGING)) return false;
    return !job->program.needs_hops || kw_script_strategy_try_merge(worker, job);
}

void kw_txn_pipeline_enqueue(struct kw_txn_job *job) {
    struct kw_request *req = job->client;
    struct kw_worker *worker = req->pipeline->worker;
    const struct kw_txn_program *program = &job->program;
    bool is_alone = runs_alone(job);
    req->pipeline->wait_idle |= is_alone;
    if (is_alone && req == req->pipeline->queue_head) {
        kw_txn_scheduler_start(worker, job);
        return;
    }
    KW_ASSERT(!job->watches); /* EXEC has waited for the earlier requests */
    bool may_merge = !is_alone && try_merge(worker, job);
    struct kw_queued_txn *queued = kw_malloc(sizeof(*queued));
    *queued = (struct kw_queued_txn){
        .job = *job,
        .worker = worker,
        .client_id = req->pipeline->id,
        .slots = kw_calloc(program->key_count + 1, sizeof(*queued->slots)),
        .slot_count = program->key_count,
        .replicas = req->replicas,
        .may_merge = may_merge,
        .only_reads = !program->writes && (!program->script_writes || job->expects_reads),
        .follows_all = is_alone || job->may_publish,
        .max_batch_count = SIZE_MAX,
    };
    if (queued->may_merge) queued->shape = kw_txn_reply_size_shape(program);
    for (size_t i = 0; i < program->key_count; i++) queued->slots[i] = program->keys[i]->slot;
    req->txn = queued;
    req->is_txn = true;
    if (req->slot < 0 && program->key_count > 0) req->slot = (int16_t)queued->slots[0];
    if (!kw_txn_program_may_write(program)) req->flags |= KW_REQF_READONLY;
    *job = (struct kw_txn_job){0};
    kw_active_list_append(req->pipeline, req);
    kw_active_list_park(req, 0);
}

/* Returns true if the transaction may share a batch with the others of this pass that it must keep its order with. */
static bool joins_relatives(const struct kw_queued_txn *queued) {
    return queued->may_merge && !queued->keeps_apart;
}

static bool may_start(const struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *queued) {
    const struct kw_worker *worker = scheduler->worker;
    if (queued->follows_all && !queued->is_in_front) return false;
    if (queued->only_reads && worker->pass.reading_txns >= MAX_READING_TXNS) return false;
    return kw_order_may_start(worker, queued->slots, queued->slot_count, joins_relatives(queued));
}

/* Returns true if the transaction has started. */
static bool try_start(struct kw_txn_scheduler *scheduler, struct kw_request *req) {
    struct kw_queued_txn *queued = req->txn;
    const struct kw_queued_txn *previous = scheduler->pipelined.last;
    if (previous && previous->job.client->pipeline != req->pipeline) {
        kw_txn_batch_submit(scheduler);
        previous = NULL;
    }
    bool follows_front = previous && previous->is_in_front && previous->job.client == req->active_prev;
    queued->is_in_front = !req->active_prev || (joins_relatives(queued) && follows_front);
    /* The time behind the client's earlier requests does not count, but the time in a canceled batch does. */
    if (!queued->since_us)
        queued->since_us = req->start_us;
    else if (!queued->was_started)
        queued->since_us = kw_worker_now_us(scheduler->worker);
    req->start_us = queued->since_us;
    if (!may_start(scheduler, queued)) return false;
    if (queued->may_merge && !kw_txn_batch_has_room(scheduler, queued)) {
        req->pipeline->needs_pass = true; /* it need not wait for the full batch, unless they share a slot */
        return false;
    }
    queued->is_started = queued->was_started = true;
    queued->is_in_front &= joins_relatives(queued);
    if (queued->may_merge)
        kw_txn_batch_add(scheduler, queued);
    else
        kw_txn_scheduler_start(scheduler->worker, &queued->job);
    return true;
}

void kw_txn_pipeline_pass(struct kw_request *req) {
    struct kw_queued_txn *queued = req->txn;
    struct kw_worker *worker = queued->worker;
    bool is_merged = false;
    if (!queued->is_started) {
        is_merged = try_start(kw_txn_scheduler_of(worker), req) && joins_relatives(queued);
        queued->keeps_apart = false;
    }
    worker->pass.reading_txns += queued->is_started && queued->only_reads && !is_merged;
    kw_order_note_txn(worker, req, queued->slots, queued->slot_count, is_merged);
}

void kw_txn_pipeline_free_queued(struct kw_request *req) {
    kw_txn_program_deinit(&req->txn->job.program);
    kw_script_release(req->txn->job.embedded);
    kw_free(req->txn->slots);
    kw_free(req->txn);
}
