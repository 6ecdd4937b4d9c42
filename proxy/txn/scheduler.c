/* The event loop's part: drives each run when a reply arrives or its timer expires. */
#include "proxy/txn/scheduler.h"

#include <sys/param.h>

#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/watch/watch.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/txn/jobs/batch.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/load/saturation.h"
#include "proxy/txn/lock_sweep.h"
#include "proxy/txn/queue/queue.h"
#include "proxy/txn/queue/shard_health.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/txn/runs/run.h"
#include "proxy/txn/steps/handover.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/txn/steps/loss.h"
#include "proxy/txn/steps/transfer.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

enum { LONG_SCRIPT_US = 1000 * 1000 }; /* minimum age for SCRIPT KILL of a cross-slot script */

static void on_timer(uv_timer_t *timer) {
    struct kw_txn_scheduler *scheduler = timer->data;
    scheduler->timer_fired = true;
    kw_worker_wake(scheduler->worker); /* the loop would otherwise wait for I/O first */
}

static void arm_timer(struct kw_txn_scheduler *scheduler, uint64_t wake_us) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    if (wake_us >= scheduler->timer_us || scheduler->worker->stopping) return;
    scheduler->timer_us = wake_us;
    /* Timers count whole milliseconds. A shorter delay polls the loop. */
    uv_timer_start(&scheduler->timer, on_timer, wake_us > now_us ? (wake_us - now_us + 750) / 1000 : 0, 0);
}

/* ---- Runs */

static void free_run(struct kw_txn_run *run) {
    kw_txn_queue_leave(run);
    kw_txn_run_free(run);
}

static void deliver_reply(struct kw_txn_run *run, struct kw_str *reply) {
    const struct kw_txn_job job = run->job;
    run->job.client = NULL;
    /* Redis 7.0 tracks only a script's declared keys, and a step declares none. */
    if (!job.on_reply) job.client->tracking.tracked = kw_command_accepts_newer() && !run->used_watch_link;
    kw_txn_job_finish(run->scheduler->worker, &job, kw_txn_get_program(run->txn), kw_txn_get_summary(run->txn),
                      &run->timing, reply);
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
    if (!program->needs_hops || run->job.on_reply) return false;
    return !run->job.client->plan.ns || run->job.client->plan.ns == KW_NAMESPACE_FAMILIES;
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
    if (!client || !client->replay.is_outdated) return false;
    if (!may_use_outdated_name(run) || is_overdue(run)) return false;
    if (!kw_txn_withdraw(run->txn)) return false;

    struct kw_str nil = {0};
    kw_str_resp_null_array(&nil, kw_request_resp(client));
    if (run->job.watches && client->pipeline) kw_watch_give_back(client->pipeline, &run->job.watches);
    if (run->job.on_reply)
        deliver_reply(run, &nil);
    else
        kw_async_withdraw(run->scheduler->worker, client);
    kw_str_deinit(&nil);
    free_run(run);
    return true;
}

/* Takes the client away from a transaction that has only lost its watches. The run still releases its locks. */
static void try_watch_renewal(struct kw_txn_run *run) {
    struct kw_request *client = run->job.client;
    if (!client || !client->pipeline) return;
    if (!run->job.watches || !kw_watch_set_may_renew(run->job.watches)) return;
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

static void update_timing(struct kw_txn_run *run, uint64_t now_us) {
    struct kw_txn_timing *timing = &run->timing;
    if (timing->locking_since_us) timing->lock_us += now_us - timing->locking_since_us;
    timing->locking_since_us = kw_txn_is_locking(run->txn) ? now_us : 0;
    timing->elapsed_us = now_us - run->start_us;
}

/* The members of a batch can have their replies before the batch has its own. */
static void deliver_due_replies(struct kw_txn_run *run, const struct kw_txn_time *time) {
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    struct kw_str *reply = kw_txn_reply_take(run->txn, time);
    if (reply && summary->ran) kw_txn_saturation_record(run);
    if (reply && run->joins_clients) kw_txn_load_expect_more(run->scheduler, run->timing.elapsed_us);
    if (run->batch.first) kw_txn_batch_report(run, reply);
    if (!reply) return;
    if (summary->may_restart) try_watch_renewal(run);
    if (run->job.client) deliver_reply(run, reply);
}

static void pass_on_turns(struct kw_txn_run *run) {
    if (kw_txn_has_sent_releases(run->txn) || kw_txn_get_summary(run->txn)->canceled || kw_txn_is_drafting(run->txn)) {
        kw_txn_queue_leave(run);
    } else if (kw_txn_is_committed(run->txn)) {
        kw_txn_queue_leave_home(run);
    }
}

/* Decides whether writes that a node has lost run again. The clients of a batch can belong to other workers. */
static void review_lost_run(struct kw_txn_run *run) {
    unsigned lost_runs = kw_txn_get_summary(run->txn)->lost_runs;
    if (lost_runs == run->lost_runs) return;
    run->lost_runs = lost_runs;
    if (run->batch.first) {
        (void)kw_txn_cancel(run->txn); /* which fails only if the batch has its reply */
    } else if (run->job.client && kw_txn_loss_may_resend(&run->job)) {
        run->job.is_resent = true;
    } else {
        kw_txn_decline_resend(run->txn);
    }
}

static void drive(struct kw_txn_run *run) {
    KW_ASSERT(run->due);
    review_lost_run(run);
    if (withdraws(run)) return;
    struct kw_txn_time time = kw_txn_clock_now(run->scheduler->worker);
    if (!run->start_us) run->start_us = time.now_us;
    if (run->batch.first) kw_txn_batch_review(run);
    return_read_links(run);

    for (struct kw_txn_call *call; (call = kw_txn_next_call(run->txn, &time));) kw_txn_transfer_start(run, call);
    update_timing(run, time.now_us);
    deliver_due_replies(run, &time);
    pass_on_turns(run);

    run->due = false;
    if (kw_txn_is_finished(run->txn)) {
        free_run(run);
    } else {
        arm_timer(run->scheduler, kw_txn_wake_us(run->txn));
    }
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
            kw_txn_run_wake(run);
        } else if (wake_us < next_us) {
            next_us = wake_us;
        }
    }
    arm_timer(scheduler, next_us);
}

bool kw_txn_scheduler_has_work(const struct kw_worker *worker) {
    const struct kw_txn_scheduler *scheduler = worker->txn;
    if (!scheduler) return false;
    if (!STAILQ_EMPTY(&scheduler->due) || scheduler->pipelined.first) return true;
    return scheduler->timer_fired || scheduler->waits_due || scheduler->queue_due ||
           kw_txn_in_flight_has_work(scheduler);
}

void kw_txn_scheduler_process(struct kw_worker *worker) {
    struct kw_txn_scheduler *scheduler = worker->txn;
    if (!kw_txn_scheduler_has_work(worker)) return;
    kw_txn_transfer_collect(scheduler);
    if (scheduler->timer_fired) wake_due_runs(scheduler);
    if (scheduler->waits_due) arm_timer(scheduler, kw_txn_wait_drive(scheduler));
    if (scheduler->pipelined.first) kw_txn_batch_submit(scheduler);
    while (!STAILQ_EMPTY(&scheduler->due) || scheduler->queue_due) {
        struct kw_txn_run *run = STAILQ_FIRST(&scheduler->due);
        if (run) {
            STAILQ_REMOVE_HEAD(&scheduler->due, due_entry);
            drive(run);
        } else {
            kw_txn_queue_admit(scheduler);
        }
    }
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
        bool is_requested = requested && is_long;
        bool has_expired = kill_us > 0 && age_us >= kill_us;
        if (state == KW_TXN_SCRIPT_KILLABLE && (is_requested || has_expired)) {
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
    return worker->txn && (!LIST_EMPTY(&worker->txn->runs) || !TAILQ_EMPTY(&worker->txn->queued));
}

void kw_txn_scheduler_abandon(struct kw_worker *worker) {
    if (!kw_txn_scheduler_is_busy(worker)) return;
    kw_txn_transfer_drop_held(worker->txn);
    while (!TAILQ_EMPTY(&worker->txn->queued)) kw_txn_queue_leave(TAILQ_FIRST(&worker->txn->queued));
    for (struct kw_txn_run *run = LIST_FIRST(&worker->txn->runs); run; run = LIST_NEXT(run, entry)) {
        kw_txn_queue_leave(run);
        kw_txn_abandon(run->txn);
        kw_txn_run_wake(run);
    }
    for (struct kw_node *node = worker->nodes; node; node = node->next) kw_link_pool_close_node(node, "shutting down");
    kw_worker_wake(worker);
}

void kw_txn_scheduler_tick(struct kw_worker *worker) {
    bool sweeps = worker->index == 0 && worker->server->meta_sync && !worker->draining && !worker->stopping;
    if (sweeps) kw_txn_lock_sweep_tick(kw_txn_setup_scheduler(worker));
    if (!worker->txn) return;
    kw_txn_handover_update(worker);
    kw_txn_shard_health_tick(worker->txn);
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
    kw_txn_setup_free_scheduler(worker);
}
