/* Creates runs, and drives each when a reply arrives or its timer expires. */
#include "proxy/txn/scheduler.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/nodes/server_module.h"
#include "lua/client_scripts/script.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/contention.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/pubsub/publish_count.h"
#include "proxy/request/async.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_renewal.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/txn/internal.h"
#include "proxy/txn/scripts/script_strategy.h"
#include "proxy/txn/steps/handover.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

enum { LONG_SCRIPT_US = 1000 * 1000 }; /* minimum age for SCRIPT KILL of a cross-slot script */

struct kw_txn_time kw_txn_scheduler_now(struct kw_worker *worker) {
    return (struct kw_txn_time){kw_worker_now_us(worker), (long long)(kw_clock_wall_us() / 1000),
                                worker->clock.paused_us, worker->txn && worker->txn->throttle};
}

uint64_t kw_txn_scheduler_elapsed_us(struct kw_worker *worker, uint64_t since_us) {
    uint64_t now_us = kw_worker_now_us(worker);
    return now_us > since_us ? now_us - since_us : 0;
}

static void on_timer(uv_timer_t *timer) {
    struct kw_txn_scheduler *scheduler = timer->data;
    scheduler->timer_fired = true;
    kw_worker_wake(scheduler->worker); /* the loop would otherwise wait for I/O first */
}

struct kw_txn_scheduler *kw_txn_scheduler_of(struct kw_worker *worker) {
    if (worker->txn) return worker->txn;
    struct kw_txn_scheduler *scheduler = kw_calloc(1, sizeof(*scheduler));
    scheduler->worker = worker;
    scheduler->completed_tail = &scheduler->completed;
    scheduler->timer_us = UINT64_MAX;
    kw_txn_queue_init(scheduler);
    STAILQ_INIT(&scheduler->due);
    STAILQ_INIT(&scheduler->held);
    uv_timer_init(&worker->loop, &scheduler->timer);
    scheduler->timer.data = scheduler;
    worker->txn = scheduler;
    kw_txn_handover_update(worker);
    return scheduler;
}

static void arm_timer(struct kw_txn_scheduler *scheduler, uint64_t wake_us) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    if (wake_us >= scheduler->timer_us || scheduler->worker->stopping) return;
    scheduler->timer_us = wake_us;
    /* Timers count whole milliseconds. A shorter delay polls the loop. */
    uv_timer_start(&scheduler->timer, on_timer, wake_us > now_us ? (wake_us - now_us + 750) / 1000 : 0, 0);
}

/* ---- Cluster callbacks and options */

static unsigned shard_of(void *ctx, unsigned slot) {
    const struct kw_worker *worker = ctx;
    return worker->routes.owner[slot];
}

static enum kw_txn_locking check_locking(void *ctx, const char **reason) {
    const struct kw_server *server = ((struct kw_worker *)ctx)->server;
    bool is_known = server->may_lock_known; /* read first, because the main thread sets it after `may_lock` */
    if (server->may_lock) return KW_TXN_LOCKING_AVAILABLE;
    if (!server->meta_sync) {
        *reason =
            "Cross-slot writes require the metadata service: set 'meta-nodes', or give the keys a common hash tag.";
    } else if (!is_known) {
        *reason = "The proxy has not reached the metadata service yet. Check it with `keyway-cli status`.";
        return KW_TXN_LOCKING_UNKNOWN;
    } else {
        *reason = "Cross-slot writes require an attached cluster: run `keyway-cli attach`, or give the keys a common "
                  "hash tag.";
    }
    return KW_TXN_LOCKING_UNAVAILABLE;
}

static void on_conflict(void *ctx, unsigned slot) {
    kw_contention_add(slot, KW_CONTENTION_RETRIED, kw_worker_now_s(ctx));
}

static unsigned required_replicas(const struct kw_worker *worker, unsigned replicas) {
    unsigned durable = kw_server_limits(worker->server)->durable;
    return replicas > durable ? replicas : durable;
}

void kw_txn_scheduler_new_name(struct kw_worker *worker, unsigned replicas, char name[KW_TXN_NAME_SIZE]) {
    snprintf(name, KW_TXN_NAME_SIZE, "%.12s.%x.%llx/%c", worker->server->info.run_id, worker->index,
             (unsigned long long)++kw_txn_scheduler_of(worker)->name_seq,
             (char)('0' + required_replicas(worker, replicas)));
}

struct kw_txn_options kw_txn_scheduler_default_options(struct kw_worker *worker, unsigned replicas) {
    const struct kw_limits *limits = kw_server_limits(worker->server);
    struct kw_txn_options options = {.cluster = {shard_of, check_locking, on_conflict, worker},
                                     .hop_script = kw_lua_embedded_hop_script(),
                                     .read_script = kw_lua_embedded_read_script(),
                                     .timeout_us = limits->request_timeout_us,
                                     .max_bytes = limits->cross_slot_max_bytes,
                                     .max_hops = limits->cross_slot_max_hops,
                                     .lacks_module = kw_key_locks_lack_module(worker),
                                     .durable = required_replicas(worker, replicas) > 0};
    kw_txn_scheduler_new_name(worker, replicas, options.name);
    return options;
}

static uint16_t any_available_slot(struct kw_worker *worker) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const struct kw_node *node = kw_worker_owner(worker, slot);
        if (node && !node->failed) return (uint16_t)slot;
    }
    return 0;
}

/* ---- Runs */

void kw_txn_scheduler_wake_run(struct kw_txn_run *run) {
    if (run->due) return;
    run->due = true;
    STAILQ_INSERT_TAIL(&run->scheduler->due, run, due_entry);
}

uint64_t kw_txn_scheduler_run_stalled_us(const struct kw_txn_run *run) {
    if (!run->start_us) return 0;
    return kw_txn_scheduler_elapsed_us(run->scheduler->worker,
                                       MAX(kw_txn_get_summary(run->txn)->overtaken_us, run->start_us));
}

struct kw_txn_run *kw_txn_scheduler_new_run(struct kw_txn_scheduler *scheduler, struct kw_txn *txn, unsigned replicas) {
    struct kw_txn_run *run = kw_malloc(sizeof(*run));
    *run = (struct kw_txn_run){.scheduler = scheduler, .txn = txn};
    run->replicas = required_replicas(scheduler->worker, replicas);
    LIST_INSERT_HEAD(&scheduler->runs, run, entry);
    return run;
}

static void log_outcome(const struct kw_txn *txn) {
    static struct kw_log_limit limits[3];
    const struct kw_txn_summary *summary = kw_txn_get_summary(txn);
    if (summary->fault) {
        kw_log_limited(&limits[0], KW_LOG_WARNING,
                       "Cannot finish cross-slot transaction %s: %.200s. Some of its writes may be missing.",
                       kw_txn_get_id(txn), summary->fault);
    } else if (summary->parked) {
        kw_log_limited(
            &limits[2], KW_LOG_WARNING,
            "Parked cross-slot transaction %s, because a node failed twice while it ran the same step. Commands "
            "on its keys fail. " KW_PARKED_FIX,
            kw_txn_get_id(txn));
    } else if (summary->recovered) {
        kw_log_limited(&limits[1], KW_LOG_NOTICE, "Recovered cross-slot transaction %s, whose coordinator had stopped.",
                       kw_txn_get_id(txn));
    }
}

void kw_txn_scheduler_free_run(struct kw_txn_run *run) {
    kw_txn_queue_leave(run);
    LIST_REMOVE(run, entry);
    log_outcome(run->txn);
    run->scheduler->worker->stats.txn_recoveries +=
        kw_txn_get_summary(run->txn)->recovered && !kw_txn_get_summary(run->txn)->parked;
    kw_watch_set_free(run->job.watches);
    kw_watch_set_free(run->read_watches);
    kw_txn_free(run->txn);
    kw_script_release(run->job.embedded);
    kw_free(run);
}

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

void kw_txn_scheduler_finish_request(struct kw_worker *worker, const struct kw_txn_job *job,
                                     const struct kw_txn_program *program, const struct kw_txn_summary *summary,
                                     const struct kw_txn_timing *timing, struct kw_str *reply) {
    struct kw_request *client = job->client;
    if (!summary->ran && kw_resp_is_error(reply->data, reply->len, "TIMEOUT")) blame_outage(worker, program, reply);
    worker->stats.txns++;
    worker->stats.txns_distributed += summary->distributed;
    worker->stats.txn_errors += reply->len > 0 && reply->data[0] == '-';
    if (summary->attempts > 1) worker->stats.txn_retries += summary->attempts - 1;
    kw_script_strategy_learn(worker, program, summary);
    record_writes(client->pipeline, program);
    kw_txn_affinity_record(worker->txn, program, summary, timing->elapsed_us);
    if (job->on_reply) {
        job->on_reply(job->ctx, reply);
        return;
    }
    if (client->order.txn && client->order.txn->may_merge && summary->ran)
        kw_txn_reply_size_record(kw_queued_txn_of(client)->shape, reply->len);
    if (client->state == KW_REQ_PARKED) kw_order_queue_remove(client); /* it has held its place in the pipeline */
    uint64_t total_us = kw_worker_now_us(worker) - client->start_us;
    kw_stats_time(&worker->stats, client->plan.cmd, total_us);
    record_slow(worker, client, timing, total_us);
    if (summary->ran) client->delivery.is_own_error = true;
    if (summary->ran && job->may_publish) kw_publish_count_correct_cross_slot(worker, client, reply);
    kw_async_finish(worker, client, reply);
}

static void deliver_reply(struct kw_txn_run *run, struct kw_str *reply) {
    const struct kw_txn_job job = run->job;
    run->job.client = NULL;
    /* Redis 7.0 tracks only a script's declared keys, and a step declares none. */
    if (!job.on_reply) job.client->tracking.tracked = kw_command_accepts_newer() && !run->used_watch_link;
    kw_txn_scheduler_finish_request(run->scheduler->worker, &job, kw_txn_get_program(run->txn),
                                    kw_txn_get_summary(run->txn), &run->timing, reply);
}

/*
 * A script or a SORT can compute such a name. The pop of a blocked client computes none, and would be withdrawn
 * forever, because its request is not mapped again.
 */
static bool may_use_outdated_name(const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    for (size_t i = 0; i < program->key_count; i++) {
        if (kw_namespace_is_outdated(program->keys[i]->name)) return true;
    }
    return program->needs_hops && !run->job.on_reply &&
           (!run->job.client->plan.ns || run->job.client->plan.ns == KW_NAMESPACE_FAMILIES);
}

/* A transaction that has waited long enough is left to time out, instead of being replayed forever. */
static bool is_overdue(const struct kw_txn_run *run) {
    struct kw_worker *worker = run->scheduler->worker;
    uint64_t deadline_us = run->job.client->start_us + run->timing.commands_us + kw_request_timeout_us(worker);
    return !run->job.on_reply && kw_worker_now_us(worker) >= deadline_us;
}

/* Gives up a transaction whose keys have moved, so that its command is mapped again. Returns true if it did. */
static bool withdraws(struct kw_txn_run *run) {
    struct kw_request *client = run->job.client;
    if (!client || !client->replay.is_outdated || !may_use_outdated_name(run) || is_overdue(run) ||
        !kw_txn_withdraw(run->txn))
        return false;
    struct kw_str nil = {0};
    kw_str_resp_null_array(&nil, kw_request_resp(client));
    if (run->job.watches && client->pipeline) kw_watch_give_back(client->pipeline, &run->job.watches);
    if (run->job.on_reply)
        deliver_reply(run, &nil);
    else
        kw_async_withdraw(run->scheduler->worker, client);
    kw_str_deinit(&nil);
    kw_txn_scheduler_free_run(run);
    return true;
}

/* Takes the client away from a transaction that has only lost its watches. The run still releases its locks. */
static void try_watch_renewal(struct kw_txn_run *run) {
    struct kw_request *client = run->job.client;
    if (!client || !client->pipeline || !run->job.watches || !kw_watch_set_may_renew(run->job.watches)) return;
    run->job.client = NULL;
    kw_watch_give_back(client->pipeline, &run->job.watches);
    kw_watch_renewal_start(client);
}

/* A read that resorts to locks can wait for them for a long time, while other reads need its links. */
static void return_read_links(struct kw_txn_run *run) {
    if (!run->read_watches || !kw_txn_is_locking(run->txn) || !kw_txn_will_lock(run->txn)) return;
    kw_watch_set_free(run->read_watches);
    run->read_watches = NULL;
    kw_txn_load_remove(run);
}

static void drive(struct kw_txn_run *run) {
    KW_ASSERT(run->due);
    if (withdraws(run)) return;
    struct kw_txn_time time = kw_txn_scheduler_now(run->scheduler->worker);
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    if (!run->start_us) run->start_us = time.now_us;
    if (run->batch.first) kw_txn_batch_review(run);
    return_read_links(run);
    for (struct kw_txn_call *call; (call = kw_txn_next_call(run->txn, &time));) kw_txn_transfer_start(run, call);
    if (run->timing.locking_since_us) run->timing.lock_us += time.now_us - run->timing.locking_since_us;
    run->timing.locking_since_us = kw_txn_is_locking(run->txn) ? time.now_us : 0;
    struct kw_str *reply = kw_txn_reply_take(run->txn, &time);
    run->timing.elapsed_us = time.now_us - run->start_us;
    if (reply && summary->ran) kw_txn_commit_delay_record(run);
    if (run->batch.first) kw_txn_batch_report(run, reply);
    if (reply && summary->may_restart) try_watch_renewal(run);
    if (reply && run->job.client) deliver_reply(run, reply);
    if (kw_txn_has_sent_releases(run->txn) || summary->canceled) {
        kw_txn_queue_leave(run);
    } else if (kw_txn_is_committed(run->txn)) {
        kw_txn_queue_leave_home(run);
    }
    run->due = false;
    if (kw_txn_is_finished(run->txn)) {
        kw_txn_scheduler_free_run(run);
    } else {
        arm_timer(run->scheduler, kw_txn_wake_us(run->txn));
    }
}

/*
 * Makes the most contended key the home if BEGIN can then finish with it. Returns true if the transaction is expected
 * not to lock the keys on its home shard.
 */
static bool choose_home(struct kw_txn_scheduler *scheduler, struct kw_txn_job *job, struct kw_txn_options *options) {
    struct kw_txn_program *program = &job->program;
    if (kw_txn_program_is_lone_script(program)) return kw_script_strategy_choose(scheduler->worker, job, options);
    if (program->needs_hops || job->watches) return false;
    size_t hottest = kw_txn_queue_hottest_key(scheduler->worker, program);
    if (hottest != SIZE_MAX) program->home_key = hottest;
    return true;
}

void kw_txn_scheduler_start(struct kw_worker *worker, struct kw_txn_job *job) {
    struct kw_txn_scheduler *scheduler = kw_txn_scheduler_of(worker);
    struct kw_txn_options options = kw_txn_scheduler_default_options(worker, job->client->plan.replicas);
    struct kw_txn_time time = kw_txn_scheduler_now(worker);
    options.default_slot = job->program.key_count ? 0 : any_available_slot(worker);
    /* The pop of a blocked client follows a wait of any length. */
    if (!job->on_reply) options.waited_us = kw_txn_scheduler_elapsed_us(worker, job->client->start_us);
    options.takes_token = job->takes_token;
    options.token_levels = job->token_levels;
    options.expects_reads = job->expects_reads;
    kw_async_begin(worker, job->client);
    if (kw_txn_program_may_write(&job->program)) kw_txn_queue_note_overlaps(scheduler, &job->program);
    bool spares_home = choose_home(scheduler, job, &options);
    options.client_watches = job->watches != NULL;
    struct kw_txn *txn = job->resumed_id.data ? kw_txn_recovery_resume(&job->resumed_id, &job->program, &options, &time)
                                              : kw_txn_new(&job->program, &options, &time);
    KW_ASSERT(txn);
    struct kw_txn_run *run = kw_txn_scheduler_new_run(scheduler, txn, job->client->plan.replicas);
    run->job = *job;
    run->job.resumed_id.data = NULL; /* it was borrowed */
    job->watches = NULL;
    job->embedded = NULL;
    run->spares_home = spares_home;
    if (job->client->plan.flags & KW_REQF_WRAPPED_SCRIPT)
        kw_txn_transfer_time_step(run, job->client->attempt.sent_us, true); /* its first hop */
    (job->resumed_id.data ? kw_txn_scheduler_wake_run : kw_txn_queue_add)(run);
}

/* ---- Event loop */

static void wake_due_runs(struct kw_txn_scheduler *scheduler) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker), next_us = UINT64_MAX;
    scheduler->timer_fired = false;
    scheduler->timer_us = UINT64_MAX;
    scheduler->waits_due = true;
    for (struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); run; run = LIST_NEXT(run, entry)) {
        uint64_t wake_us = kw_txn_wake_us(run->txn);
        if (wake_us <= now_us) {
            kw_txn_scheduler_wake_run(run);
        } else if (wake_us < next_us) {
            next_us = wake_us;
        }
    }
    arm_timer(scheduler, next_us);
}

bool kw_txn_scheduler_has_work(const struct kw_worker *worker) {
    const struct kw_txn_scheduler *scheduler = worker->txn;
    return scheduler &&
           (scheduler->completed || !STAILQ_EMPTY(&scheduler->due) || scheduler->replications ||
            scheduler->timer_fired || scheduler->waits_due || scheduler->queue_due || scheduler->pipelined.first);
}

void kw_txn_scheduler_process(struct kw_worker *worker) {
    struct kw_txn_scheduler *scheduler = worker->txn;
    if (!kw_txn_scheduler_has_work(worker)) return;
    kw_txn_transfer_collect(scheduler);
    if (scheduler->timer_fired) wake_due_runs(scheduler);
    if (scheduler->waits_due) arm_timer(scheduler, kw_txn_wait_drive(scheduler));
    if (scheduler->pipelined.first) kw_txn_batch_submit(scheduler);
    uint64_t gathered_us = kw_txn_queue_end_gathering(scheduler);
    arm_timer(scheduler, MAX(gathered_us, kw_worker_now_us(worker) + 1000)); /* not worth polling the loop for */
    while (!STAILQ_EMPTY(&scheduler->due) || scheduler->queue_due) {
        struct kw_txn_run *run = STAILQ_FIRST(&scheduler->due);
        if (run) {
            STAILQ_REMOVE_HEAD(&scheduler->due, due_entry);
            drive(run);
        } else {
            kw_txn_queue_admit(scheduler);
        }
    }
    kw_txn_replication_flush(scheduler);
}

/* Applies SCRIPT KILL and 'script-kill-after', and publishes the state of long scripts for the next SCRIPT KILL. */
static void check_long_scripts(struct kw_worker *worker) {
    uint64_t kill_us = kw_server_limits(worker->server)->script_kill_us;
    bool requested = atomic_exchange(&worker->scripts.kill_long_running, false);
    unsigned states = 0;
    for (struct kw_txn_run *run = LIST_FIRST(&worker->txn->runs); run; run = LIST_NEXT(run, entry)) {
        enum kw_txn_script_state state = kw_txn_script_state(run->txn);
        uint64_t age_us = kw_worker_now_us(worker) - run->start_us;
        bool is_long = age_us >= LONG_SCRIPT_US;
        if (state == KW_TXN_NO_SCRIPT) continue;
        if (state == KW_TXN_SCRIPT_KILLABLE && ((requested && is_long) || (kill_us && age_us >= kill_us))) {
            kw_txn_kill(run->txn);
        } else if (is_long) {
            states |= 1U << state;
        }
    }
    atomic_store(&worker->scripts.long_running, states);
}

enum kw_txn_script_state kw_txn_scheduler_kill_scripts(struct kw_server *server) {
    unsigned states = 0;
    for (unsigned i = 0; i < server->worker_count; i++) {
        unsigned worker_states = atomic_load(&server->workers[i].scripts.long_running);
        if (worker_states & 1U << KW_TXN_SCRIPT_KILLABLE)
            atomic_store(&server->workers[i].scripts.kill_long_running, true);
        states |= worker_states;
    }
    if (states & 1U << KW_TXN_SCRIPT_KILLABLE) return KW_TXN_SCRIPT_KILLABLE;
    return states ? KW_TXN_SCRIPT_HAS_WRITTEN : KW_TXN_NO_SCRIPT;
}

bool kw_txn_scheduler_is_busy(const struct kw_worker *worker) {
    return worker->txn && (!LIST_EMPTY(&worker->txn->runs) || !TAILQ_EMPTY(&worker->txn->queue));
}

void kw_txn_scheduler_abandon(struct kw_worker *worker) {
    if (!kw_txn_scheduler_is_busy(worker)) return;
    kw_txn_transfer_drop_held(worker->txn);
    while (!TAILQ_EMPTY(&worker->txn->queue)) kw_txn_queue_leave(TAILQ_FIRST(&worker->txn->queue));
    for (struct kw_txn_run *run = LIST_FIRST(&worker->txn->runs); run; run = LIST_NEXT(run, entry)) {
        kw_txn_queue_leave(run);
        kw_txn_abandon(run->txn);
        kw_txn_scheduler_wake_run(run);
    }
    for (struct kw_node *node = worker->nodes; node; node = node->next) kw_link_pool_close_node(node, "shutting down");
    kw_worker_wake(worker);
}

void kw_txn_scheduler_tick(struct kw_worker *worker) {
    bool sweeps = worker->index == 0 && worker->server->meta_sync && !worker->draining && !worker->stopping;
    if (sweeps) kw_txn_lock_sweep_tick(kw_txn_scheduler_of(worker));
    if (!worker->txn) return;
    kw_txn_handover_update(worker);
    kw_txn_load_tick(worker->txn);
    kw_txn_queue_tick(worker->txn);
    check_long_scripts(worker);
    kw_txn_wait_tick(worker->txn);
    if (kw_txn_scheduler_has_work(worker)) kw_worker_wake(worker);
}

void kw_txn_scheduler_stop(struct kw_worker *worker) {
    if (worker->txn) uv_close((uv_handle_t *)&worker->txn->timer, NULL);
}

void kw_txn_scheduler_deinit(struct kw_worker *worker) {
    struct kw_txn_scheduler *scheduler = worker->txn;
    if (!scheduler) return;
    KW_ASSERT(!kw_txn_scheduler_is_busy(worker)); /* runs count as asynchronous requests, which the worker waits for */
    kw_txn_wait_deinit(scheduler);
    kw_table_deinit(&scheduler->lines);
    kw_free(scheduler);
    worker->txn = NULL;
}
