/* Turns a job into a run of its own, and turns the reply of a run or a batch into that of the client's request. */
#include "proxy/txn/jobs/job.h"

#include "lua/client_scripts/script.h"
#include "proxy/core/order_costs.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/txn.h"
#include "proxy/pubsub/publish_count.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/reply/async.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/load/hot_key.h"
#include "proxy/txn/load/reply_size.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/txn/queue/queue.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/txn/scripts/script_strategy.h"
#include "proxy/upstream/link.h"

/* ---- Starting */

static uint16_t any_available_slot(struct kw_worker *worker) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const struct kw_node *node = kw_worker_owner(worker, slot);
        if (node && !node->failed) return (uint16_t)slot;
    }
    return 0;
}

/*
 * Makes the most contended key the home if BEGIN can then finish with it. Returns true if the transaction is expected
 * not to lock the keys on its home shard.
 */
static bool choose_home(struct kw_txn_scheduler *scheduler, struct kw_txn_job *job, struct kw_txn_options *options) {
    struct kw_txn_program *program = &job->program;
    if (kw_txn_program_is_lone_script(program)) return kw_script_strategy_choose(scheduler->worker, job, options);
    if (program->needs_hops || job->watches) return false;
    if (program->has_condition) return true; /* only its first key is written */
    size_t hottest = kw_txn_hot_key_find(scheduler->worker, program);
    if (hottest != SIZE_MAX) program->home_key = hottest;
    return true;
}

void kw_txn_job_start(struct kw_worker *worker, struct kw_txn_job *job) {
    struct kw_txn_scheduler *scheduler = kw_txn_setup_scheduler(worker);
    struct kw_txn_options options = kw_txn_setup_options(worker, kw_durable_required(worker, job->client));
    struct kw_txn_time time = kw_txn_clock_now(worker);
    options.default_slot = job->program.key_count ? 0 : any_available_slot(worker);
    /* The pop of a blocked client follows a wait of any length. */
    if (!job->on_reply) options.waited_us = kw_txn_clock_elapsed_us(worker, job->client->start_us);
    options.serves_waiter = job->on_reply != NULL;
    options.history = job->history;
    options.takes_token = job->takes_token;
    options.token_refusal = job->token_refusal;
    options.expects_reads = job->expects_reads;
    kw_async_begin(worker, job->client);
    if (kw_txn_program_may_write(&job->program)) kw_txn_queue_note_overlaps(scheduler, &job->program);
    bool spares_home = choose_home(scheduler, job, &options);
    options.client_watches = job->watches != NULL;
    struct kw_txn *txn = kw_txn_new(&job->program, &options, &time);
    struct kw_txn_run *run = kw_txn_run_new(scheduler, txn, kw_durable_required(worker, job->client));
    run->job = *job;
    job->watches = NULL;
    job->embedded = NULL;
    run->spares_home = spares_home;
    if (job->client->plan.flags & KW_REQF_WRAPPED_SCRIPT)
        kw_txn_run_time_step(run, job->client->attempt.sent_us, true); /* its first hop */
    kw_txn_queue_add(run);
}

/* ---- Finishing */

/* The fastest step shows how much of each further round trip was spent in the network. */
static void record_slow(struct kw_worker *worker, const struct kw_request *client, const struct kw_txn_timing *timing,
                        uint64_t total_us) {
    uint64_t first_us = client->plan.flags & KW_REQF_WRAPPED_SCRIPT ? client->attempt.sent_us : client->start_us;
    uint64_t network_us = timing->rounds ? (timing->rounds - 1) * timing->round_trip_us : 0;
    struct kw_slowlog_times times = {.node_us = timing->commands_us - network_us, .lock_us = timing->lock_us};
    uint64_t running_us = kw_worker_now_us(worker) - first_us;
    if (running_us > times.node_us + times.lock_us) times.hop_us = running_us - times.node_us - times.lock_us;
    kw_slowlog_observe_txn(worker, client, total_us, &times);
}

/* A step names only one of the slots that it writes to, and some steps can follow the reply. */
static void record_writes(struct kw_pipeline *pipeline, const struct kw_txn_program *program) {
    if (!pipeline || !kw_txn_program_may_write(program)) return;
    if (program->has_undeclared) kw_written_add_slot(&pipeline->written, -1);
    for (size_t i = 0; i < program->key_count; i++) {
        pipeline->written.ranges |= kw_slot_range_bit(program->keys[i]->slot);
        kw_written_add_slot(&pipeline->written, program->keys[i]->slot);
    }
}

static void record_token(const struct kw_pipeline *pipeline, const struct kw_txn_program *program) {
    struct kw_arg key = program->key_count > 0 ? program->keys[0]->name : kw_arg_of("");
    for (size_t i = 0; i < program->source_count; i++) {
        const char *script = kw_script_client_name(pipeline->worker->scripts.cache, program->sources[i].sha1);
        kw_order_costs_record_token(pipeline, script, key);
    }
}

/* A transaction can time out without reaching the shard that is down, because it waits for others that need it. */
static void blame_outage(struct kw_worker *worker, const struct kw_txn_program *program, struct kw_str *reply) {
    struct kw_str outage = {0};
    for (size_t i = 0; i < program->key_count && !outage.len; i++) {
        unsigned slot = program->keys[i]->slot;
        (void)kw_node_outage_explain(worker, kw_worker_owner(worker, slot), (int)slot, &outage);
    }
    if (!outage.len) return;
    kw_str_deinit(reply);
    *reply = outage;
}

/* Returns true if the transaction has run, or was rejected for another reason than an outage or a timeout. */
static bool has_own_result(const struct kw_txn_summary *summary, const struct kw_str *reply) {
    static const char *const rejections[] = {"OOM", "EXECABORT", "CROSSSLOT"};
    for (size_t i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        if (kw_resp_is_error(reply->data, reply->len, rejections[i])) return true;
    }
    return summary->ran || summary->invalid_script;
}

/* Returns the primary of one of the transaction's slots that does not respond, or NULL. */
static const struct kw_node *find_unresponsive_node(struct kw_worker *worker, const struct kw_order_txn *txn) {
    for (size_t i = 0; i < txn->slot_count; i++) {
        const struct kw_node *node = kw_worker_owner(worker, txn->slots[i]);
        if (node && worker->txn->unresponsive_shards & 1ULL << node->index % 64) return node;
    }
    return NULL;
}

static void share_timeout(struct kw_worker *worker, const struct kw_request *expired) {
    const struct kw_node *node = expired->order.txn ? find_unresponsive_node(worker, expired->order.txn) : NULL;
    if (node) kw_order_txn_share_timeout(expired, node, node->addr);
}

void kw_txn_job_finish(struct kw_worker *worker, const struct kw_txn_job *job, const struct kw_txn_program *program,
                       const struct kw_txn_summary *summary, const struct kw_txn_timing *timing, struct kw_str *reply) {
    struct kw_request *client = job->client;
    bool has_timed_out = !summary->ran && kw_resp_is_error(reply->data, reply->len, "TIMEOUT");
    if (has_timed_out) blame_outage(worker, program, reply);
    worker->stats.txns++;
    if (job->is_resent && summary->ran) worker->stats.resent_writes++;
    worker->stats.txns_distributed += summary->distributed;
    worker->stats.txn_errors += reply->len > 0 && reply->data[0] == '-';
    if (summary->attempts > 1) worker->stats.txn_retries += summary->attempts - 1;
    kw_script_strategy_learn(worker, program, summary);
    record_writes(client->pipeline, program);
    kw_txn_advice_sample(worker, program, summary, timing->elapsed_us);
    if (summary->held_token && client->pipeline) record_token(client->pipeline, program);
    if (job->on_reply) {
        job->on_reply(job->ctx, reply);
        return;
    }
    if (client->order.txn && client->order.txn->may_merge && summary->ran)
        kw_txn_reply_size_record(kw_queued_txn_of(client)->shape, reply->len);
    if (client->state == KW_REQ_PARKED) { /* it has held its place in the pipeline */
        if (has_timed_out) share_timeout(worker, client);
        if (!has_own_result(summary, reply)) kw_order_push_fail_waiting(client);
        kw_order_queue_remove(client);
    }
    uint64_t total_us = kw_worker_now_us(worker) - client->start_us;
    kw_stats_time(&worker->stats, client->plan.cmd, total_us);
    record_slow(worker, client, timing, total_us);
    if (summary->ran) client->delivery.is_own_error = true;
    if (summary->ran && job->may_publish) kw_publish_count_correct_cross_slot(worker, client, reply);
    kw_async_finish(worker, client, reply);
}
