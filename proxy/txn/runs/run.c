/* Creates and frees runs, and keeps their times. */
#include "proxy/txn/runs/run.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "base/log.h"
#include "cluster/nodes/server_module.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/level.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/upstream/watch_set.h"

struct kw_durability kw_txn_run_durability(const struct kw_worker *worker, struct kw_durability durability) {
    return kw_durable_resolve(worker, durability, (struct kw_durability){0});
}

struct kw_txn_run *kw_txn_run_new(struct kw_txn_scheduler *scheduler, struct kw_txn *txn,
                                  struct kw_durability durability) {
    struct kw_txn_run *run = kw_malloc(sizeof(*run));
    *run = (struct kw_txn_run){.scheduler = scheduler, .txn = txn};
    run->durability = kw_txn_run_durability(scheduler->worker, durability);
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

void kw_txn_run_free(struct kw_txn_run *run) {
    KW_ASSERT(!run->line && !run->claims.data && run->load == 0);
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

void kw_txn_run_wake(struct kw_txn_run *run) {
    if (run->due) return;
    run->due = true;
    STAILQ_INSERT_TAIL(&run->scheduler->due, run, due_entry);
}

unsigned kw_txn_run_home_shard(const struct kw_txn_run *run) {
    return run->scheduler->worker->routes.owner[kw_txn_home_slot(run->txn)];
}

uint64_t kw_txn_run_stalled_us(const struct kw_txn_run *run) {
    if (!run->start_us) return 0;
    return kw_txn_clock_elapsed_us(run->scheduler->worker,
                                   MAX(kw_txn_get_summary(run->txn)->overtaken_us, run->start_us));
}

void kw_txn_run_time_step(struct kw_txn_run *run, uint64_t sent_us, bool runs_commands) {
    uint64_t now_us = kw_worker_now_us(run->scheduler->worker);
    if (!run->timing.round_trip_us || now_us - sent_us < run->timing.round_trip_us)
        run->timing.round_trip_us = now_us - sent_us;
    if (!runs_commands) return;
    bool is_parallel = sent_us < run->timing.replied_us;
    run->timing.commands_us += now_us - (is_parallel ? run->timing.replied_us : sent_us);
    run->timing.rounds += !is_parallel;
    run->timing.replied_us = now_us;
}
