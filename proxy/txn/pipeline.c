/*
 * Puts a transaction in its client's queue (order/txn.h), and starts it when a pass allows that. The transactions that
 * one pass starts on the same slot become one batch (jobs/batch.c).
 */
#include "proxy/txn/pipeline.h"

#include "base/alloc.h"
#include "cluster/txn/shortcuts.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/txn.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/enqueue.h"
#include "proxy/txn/jobs/batch.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/load/reply_size.h"
#include "proxy/txn/runs/run.h"
#include "proxy/txn/scripts/script_strategy.h"

/* The commands after a larger transaction stay in the socket until it has finished. */
enum { MAX_QUEUED_BYTES = 256 * 1024 };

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
    if (is_alone) kw_request_enqueue_add_flags(req, KW_REQF_STEPS);
    if (is_alone && req == req->pipeline->queue_head) {
        kw_txn_job_start(worker, job);
        return;
    }
    KW_ASSERT(!job->watches); /* EXEC has waited for the earlier requests */
    bool may_merge = !is_alone && try_merge(worker, job);
    struct kw_queued_txn *queued = kw_malloc(sizeof(*queued));
    *queued = (struct kw_queued_txn){
        .job = *job,
        .worker = worker,
        .client_id = req->pipeline->id,
        .order = {.slots = kw_calloc(program->key_count + 1, sizeof(*queued->order.slots)),
                  .slot_count = program->key_count,
                  .may_merge = may_merge,
                  .only_reads = !program->writes && (!program->script_writes || job->expects_reads),
                  .follows_all = is_alone || job->may_publish},
        .durability = kw_durable_required(worker, req),
        .max_batch_count = SIZE_MAX,
    };
    if (may_merge) queued->shape = kw_txn_reply_size_shape(program);
    for (size_t i = 0; i < program->key_count; i++) queued->order.slots[i] = program->keys[i]->slot;
    if (req->plan.slot < 0 && program->key_count > 0) req->plan.slot = (int16_t)queued->order.slots[0];
    if (!kw_txn_program_may_write(program)) req->plan.flags |= KW_REQF_READONLY;
    *job = (struct kw_txn_job){0};
    kw_order_txn_add(req, &queued->order);
}

bool kw_txn_pipeline_start(struct kw_request *req) {
    struct kw_queued_txn *queued = kw_queued_txn_of(req);
    struct kw_txn_scheduler *scheduler = kw_txn_setup_scheduler(queued->worker);
    const struct kw_request *batch_last = scheduler->pipelined.last ? scheduler->pipelined.last->job.client : NULL;
    if (batch_last && batch_last->pipeline != req->pipeline) {
        kw_txn_batch_submit(scheduler);
        batch_last = NULL;
    }
    if (!kw_order_txn_may_start(req, batch_last)) return false;
    if (queued->order.may_merge && !kw_txn_batch_has_room(scheduler, queued)) {
        kw_order_queue_schedule_pass(req->pipeline); /* it need not wait for the full batch, unless they share a slot */
        return false;
    }
    kw_order_txn_start(req);
    if (queued->order.may_merge)
        kw_txn_batch_add(scheduler, queued);
    else
        kw_txn_job_start(scheduler->worker, &queued->job);
    return true;
}

void kw_txn_pipeline_free_queued(struct kw_request *req) {
    struct kw_queued_txn *queued = kw_queued_txn_of(req);
    kw_txn_program_deinit(&queued->job.program);
    kw_script_release(queued->job.embedded);
    kw_free(queued->order.slots);
    kw_free(queued);
}
