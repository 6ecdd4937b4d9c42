/*
 * Runs several transactions as one batch, so that they share its steps and its waits for replicas. Concatenating their
 * commands gives a valid serial order, so the nodes and a recovery see an ordinary transaction.
 *
 * A batch starts with the related transactions that one client has pipelined. On a busy proxy, or if they use a
 * contended key, it moves to the worker of its home shard. When its turn comes, it absorbs other queued batches
 * (queue/merge.c).
 *
 * Members must not suffer from each other. Each one gets its reply as soon as its own shards have run it. Before its
 * commit point, a batch is canceled if only some members may be at fault, and they go back to their pipelines:
 *
 * - If a shard does not respond, they regroup into batches that need it and batches that do not.
 * - After an error, a refusal or a lasting conflict, they form smaller batches, until the culprit runs alone.
 * - They also do that if a node must serve a blocked client between them (cluster/catalog/queue_use.h).
 * - If a failover has lost the batch, each member's own worker decides whether that member runs again.
 *
 * A batch that is merely slow stays together, because its members would cost the slow node much more on their own.
 *
 * A batch has either only scripts or none. Its node can skip the last scripts (module/txn/hop/merged_scripts.c). Those
 * form smaller batches too, so that they neither starve nor keep locking their keys in vain.
 */
#include "proxy/txn/jobs/batch.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/txn.h"
#include "proxy/request/reply/async.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/load/conflict_rate.h"
#include "proxy/txn/load/hot_key.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/queue/merge.h"
#include "proxy/txn/queue/queue.h"
#include "proxy/txn/queue/shard_health.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/txn/scripts/script_strategy.h"
#include "proxy/txn/steps/loss.h"
#include "proxy/upstream/link.h"

enum { SPLIT_PARTS = 8, MAX_CONFLICTS = 8, MAX_REPEATED_CONFLICTS = 2 };

/* ---- On the client's worker */

bool kw_txn_batch_has_room(const struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *queued) {
    const struct kw_txn_batch *batch = &scheduler->pipelined,
                              other = kw_txn_merge_batch_of((struct kw_queued_txn *)queued);
    return !batch->first || kw_txn_merge_can_append(scheduler->worker, batch, &other);
}

void kw_txn_batch_add(struct kw_txn_scheduler *scheduler, struct kw_queued_txn *queued) {
    kw_async_begin(scheduler->worker, queued->job.client);
    queued->next = NULL;
    kw_txn_merge_append(&scheduler->pipelined, kw_txn_merge_batch_of(queued));
}

/* Judges a member of a canceled batch by its own commands and client. Sets its reply if it must not run again. */
static void review_losses(struct kw_worker *worker, struct kw_queued_txn *queued) {
    struct kw_txn_job *job = &queued->job;
    if (queued->summary.lost_nodes > 0)
        kw_txn_suspicion_pass_on(&job->history, &queued->summary, kw_txn_loss_risk(worker, job));
    if (job->history.is_suspect) queued->max_batch_count = 1;
    if (queued->summary.lost_runs == 0 || !kw_txn_program_may_write(&job->program)) return;
    job->is_resent = kw_txn_loss_may_resend(job);
    if (!job->is_resent) kw_str_resp_error(&queued->reply, "%s", KW_TXN_NOT_RESENT);
}

static void finish_member(struct kw_worker *worker, void *ctx) {
    struct kw_queued_txn *queued = ctx;
    struct kw_request *client = queued->job.client;
    if (queued->reply.len == 0) review_losses(worker, queued);
    struct kw_str reply = queued->reply;
    queued->reply = (struct kw_str){0};
    if (reply.len) {
        worker->stats.txns_merged += queued->was_merged;
        kw_txn_job_finish(worker, &queued->job, &queued->job.program, &queued->summary, &queued->timing, &reply);
    } else {
        queued->order.may_merge = queued->max_batch_count > 1;
        kw_async_end(worker, client);
        /* A skipped script has only waited for its client's earlier ones, so its own time has not begun. */
        kw_order_txn_cancel_start(client, !queued->summary.canceled && queued->follows_relative);
        if (!client->pipeline) kw_request_free(worker, client);
    }
    kw_str_deinit(&reply);
}

/* ---- On the batch's worker */

static void start_batch(struct kw_worker *worker, void *ctx) {
    struct kw_txn_scheduler *scheduler = kw_txn_setup_scheduler(worker);
    struct kw_txn_time time = kw_txn_clock_now(worker);
    struct kw_txn_batch batch = {0};
    struct kw_txn_program program = {.is_multi = true};
    for (struct kw_queued_txn *queued = ctx; queued; queued = queued->next) {
        kw_txn_merge_append(&batch, kw_txn_merge_batch_of(queued));
        queued->follows_relative = queued != batch.first;
        queued->arrived_us = time.now_us;
        queued->first_command = program.command_count;
        program.resp = queued->job.program.resp;
        kw_txn_program_append(&program, &queued->job.program);
    }
    KW_ASSERT(batch.first && program.key_count > 0);
    if (worker != batch.first->worker) kw_txn_queue_note_overlaps(scheduler, &program);
    size_t hottest = kw_txn_hot_key_find(worker, &program);
    program.home_key = hottest == SIZE_MAX ? 0 : hottest;
    struct kw_txn_options options = kw_txn_setup_options(worker, batch.first->durability);
    options.is_merged = true;
    options.waited_us = kw_txn_clock_elapsed_us(worker, batch.newest_us);
    struct kw_script *embedded = NULL;
    if (program.needs_hops) {
        if (hottest == SIZE_MAX) program.home_key = kw_script_strategy_batch_home(&batch);
        options.copies_keys = true;
        embedded = kw_script_strategy_embed(worker, &program);
    }
    struct kw_txn_run *run = kw_txn_run_new(scheduler, kw_txn_new(&program, &options, &time), batch.first->durability);
    for (const struct kw_queued_txn *queued = batch.first; queued; queued = queued->next)
        kw_txn_suspicion_inherit(run->txn, queued->job.history);
    run->batch = batch;
    run->job.embedded = embedded;
    run->spares_home = true;
    kw_txn_queue_add(run);
}

/*
 * Each home shard has one worker, so that its batches meet. Transactions on disputed keys all share one, where they
 * take turns instead of competing for their locks. The count starts at the last worker, because the first has more
 * duties.
 */
static struct kw_worker *choose_worker(struct kw_worker *worker, const struct kw_txn_program *program) {
    size_t hottest = kw_txn_hot_key_find(worker, program);
    unsigned home_slot = program->keys[hottest == SIZE_MAX ? program->home_key : hottest]->slot;
    kw_txn_hot_key_note_disputes(worker, program, home_slot);
    const struct kw_node *home = kw_worker_owner(worker, home_slot);
    unsigned rank = home && !kw_txn_hot_key_is_disputed(worker, program) ? home->role.shard_rank : 0;
    unsigned count = worker->server->worker_count;
    return &worker->server->workers[count - 1 - rank % count];
}

/* Starts a list of related transactions. A client that is alone stays on its own worker, which saves two wakeups. */
static void submit_related(struct kw_txn_scheduler *scheduler, struct kw_queued_txn *first, bool is_pipelined) {
    struct kw_worker *worker = scheduler->worker;
    bool may_find_company = is_pipelined;
    const struct kw_txn_program *shared = NULL; /* the first that is likely to meet others at its home */
    for (const struct kw_queued_txn *queued = first; queued; queued = queued->next) {
        const struct kw_txn_program *program = &queued->job.program;
        if (!kw_txn_load_spans_shards(worker, program)) continue;
        bool is_one_of_many = kw_txn_load_is_busy(scheduler) && !kw_txn_load_is_large(program);
        may_find_company |= is_one_of_many;
        if (!kw_txn_program_may_write(program)) continue;
        kw_txn_queue_note_overlaps(scheduler, program);
        if (!shared && (is_one_of_many || kw_txn_hot_key_find(worker, program) != SIZE_MAX)) shared = program;
    }
    if (!shared && !may_find_company) {
        kw_txn_job_start(worker, &first->job);
        return;
    }
    struct kw_worker *target = shared ? choose_worker(worker, shared) : worker;
    if (target == worker || !kw_mailbox_call(&target->mailbox, start_batch, first)) start_batch(worker, first);
}

/* A member's node in a disjoint-set forest. Each root is the earliest member of its set. */
struct relative {
    size_t parent;
    struct kw_txn_batch batch; /* of a root */
};

static size_t root_of(struct relative *relatives, size_t at) {
    while (relatives[at].parent != at) {
        relatives[at].parent = relatives[relatives[at].parent].parent;
        at = relatives[at].parent;
    }
    return at;
}

static void relate(struct relative *relatives, size_t one, size_t other) {
    one = root_of(relatives, one);
    other = root_of(relatives, other);
    relatives[MAX(one, other)].parent = MIN(one, other);
}

/* Transactions are related if they must keep their order: they share a slot, or the later one can send a message. */
static void find_relatives(struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *first,
                           struct relative *relatives) {
    size_t at = 0, followed = 0;
    for (const struct kw_queued_txn *queued = first; queued; queued = queued->next, at++) {
        relatives[at].parent = at;
        for (; queued->order.follows_all && followed < at; followed++) relate(relatives, followed, at);
        for (size_t i = 0; i < queued->order.slot_count; i++) {
            uint16_t *user = &scheduler->slot_users[queued->order.slots[i]];
            if (*user) relate(relatives, *user - 1U, at);
            *user = (uint16_t)(at + 1);
        }
    }
    for (const struct kw_queued_txn *queued = first; queued; queued = queued->next) {
        for (size_t i = 0; i < queued->order.slot_count; i++) scheduler->slot_users[queued->order.slots[i]] = 0;
    }
}

void kw_txn_batch_submit(struct kw_txn_scheduler *scheduler) {
    struct kw_queued_txn *next = scheduler->pipelined.first;
    size_t count = scheduler->pipelined.count;
    KW_ASSERT(next && count <= KW_TXN_MERGE_MAX_KEYS);
    scheduler->pipelined = (struct kw_txn_batch){0};
    if (count == 1) {
        submit_related(scheduler, next, false);
        return;
    }
    struct relative *relatives = kw_calloc(count, sizeof(*relatives));
    find_relatives(scheduler, next, relatives);
    for (size_t at = 0; next; at++) {
        struct kw_queued_txn *queued = next;
        next = queued->next;
        queued->next = NULL;
        kw_txn_merge_append(&relatives[root_of(relatives, at)].batch, kw_txn_merge_batch_of(queued));
    }
    for (size_t at = 0; at < count; at++) {
        if (relatives[at].batch.first) submit_related(scheduler, relatives[at].batch.first, true);
    }
    kw_free(relatives);
}

/* ---- Canceling */

/* Another batch's lock is usually gone by the next attempt. */
static bool has_lasting_conflict(const struct kw_txn_run *run) {
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    return summary->repeated_conflicts >= MAX_REPEATED_CONFLICTS || summary->conflicts > MAX_CONFLICTS;
}

/* Returns true if the lock that the batch has met may concern only some members, and has cost the others enough. */
static bool is_worth_splitting(const struct kw_txn_run *run) {
    if (run->batch.count <= 1) return false;
    if (kw_txn_run_stalled_us(run) >= KW_UNRESPONSIVE_US) return true;
    return run->has_unrelated && has_lasting_conflict(run); /* each part takes steps of its own */
}

void kw_txn_batch_review(struct kw_txn_run *run) {
    const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
    bool was_refused = summary->refusals > run->refusals, met_lock = summary->conflicts > run->conflicts;
    if (met_lock && run->conflicts == 0) kw_txn_conflict_rate_note_conflict(run);
    run->refusals = summary->refusals;
    run->conflicts = summary->conflicts;
    /* A part of a split batch has probably met the same lock again, which must not cost the key another long turn. */
    if (met_lock && run->batch.max_count != SIZE_MAX) kw_txn_queue_leave_home(run);
    if (met_lock && has_lasting_conflict(run)) kw_txn_queue_end_home_turn(run);
    bool splits = met_lock && is_worth_splitting(run);
    if (!was_refused && !splits) return;

    kw_txn_shard_health_check(run);
    if (kw_txn_run_delayed_by(run))
        (void)kw_txn_merge_regroup(run);
    else
        (void)kw_txn_cancel(run->txn);
}

/* ---- Replies */

/* Sets the member's reply, which stays empty if it must run again. Returns false if it is not known yet. */
static bool set_outcome(const struct kw_txn_run *run, struct kw_queued_txn *queued, const struct kw_str *batch_reply) {
    const struct kw_txn_program *program = &queued->job.program;
    queued->summary = *kw_txn_get_summary(run->txn);
    if (queued->summary.canceled || kw_txn_has_skipped(run->txn, queued->first_command)) {
        bool is_blameless = run->regroups || queued->summary.lost_runs > 0 || queued->summary.lost_nodes > 0;
        if (!is_blameless) queued->max_batch_count = run->batch.count / SPLIT_PARTS;
        return true;
    }
    if (program->is_multi) kw_str_resp_array(&queued->reply, program->command_count);
    queued->summary.ran =
        kw_txn_reply_append_results(run->txn, queued->first_command, program->command_count, &queued->reply);
    if (!queued->summary.ran) kw_str_clear(&queued->reply);
    if (!queued->summary.ran && batch_reply) kw_str_append(&queued->reply, batch_reply->data, batch_reply->len);
    uint64_t waited_us = kw_worker_now_us(run->scheduler->worker) - queued->arrived_us - run->timing.commands_us;
    queued->timing = run->timing;
    if (queued->timing.lock_us > waited_us) queued->timing.lock_us = waited_us; /* the first member has waited longer */
    queued->was_merged = run->batch.count > 1;
    if (queued->reply.len && program->needs_hops) kw_script_strategy_narrow_summary(run->txn, queued);
    return queued->reply.len > 0;
}

void kw_txn_batch_report(struct kw_txn_run *run, const struct kw_str *reply) {
    if (!reply && !kw_txn_is_committed(run->txn) && !kw_txn_get_summary(run->txn)->canceled) return;
    /* This worker may have none of the clients, and embeds only a script that it has seen run. */
    if (reply)
        kw_script_strategy_learn(run->scheduler->worker, kw_txn_get_program(run->txn), kw_txn_get_summary(run->txn));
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
