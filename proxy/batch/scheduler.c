/*
 * A worker prepares one batch at a time, so the next one collects whatever arrives in a round trip. Two of its own
 * batches on the same keys would only wait for each other on the nodes.
 *
 * A slow prepare delays the next batch only briefly, unless it has had to queue in a slot that the next one uses too.
 * More batches would lengthen the queue for a hot key, until none of them gets its turn in time.
 */
#include "proxy/batch/scheduler.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "proxy/batch/handover.h"
#include "proxy/batch/members.h"
#include "proxy/batch/record.h"
#include "proxy/batch/sweep.h"
#include "proxy/batch/transport.h"
#include "proxy/order/strict.h"
#include "proxy/upstream/link.h"

enum {
    LONGEST_PREPARE_US = 20 * 1000, /* after which the next batch starts, unless it would queue */
    PATIENCE_US = 250 * 1000,
    PATIENCE_DOUBLINGS_MAX = 2,
    PATIENCE_US_PER_KIB = 200, /* for a large command, which its nodes must receive, parse and replicate */
    LEAD_STEP_US = 50,
    LEAD_DOUBLINGS_MAX = 10,
    RESERVE_MS = 20, /* longer than the delay before the next try */
};

static void on_timer(uv_timer_t *timer) {
    struct kw_batch_scheduler *scheduler = timer->data;
    scheduler->has_timer_fired = true;
    scheduler->timer_us = UINT64_MAX;
    kw_worker_wake(scheduler->worker); /* the loop would otherwise wait for I/O first */
}

static void wake_at(struct kw_batch_scheduler *scheduler, uint64_t wake_us) {
    if (wake_us >= scheduler->timer_us || scheduler->worker->stopping) return;
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    scheduler->timer_us = wake_us;
    uv_timer_start(&scheduler->timer, on_timer, wake_us > now_us ? (wake_us - now_us + 999) / 1000 : 0, 0);
}

/* ---- IDs */

static struct kw_batch_id next_id(struct kw_batch_scheduler *scheduler) {
    scheduler->last_timestamp_us = MAX(scheduler->last_timestamp_us + 1, kw_clock_wall_us() + scheduler->lead_us);
    return (struct kw_batch_id){scheduler->last_timestamp_us, scheduler->origin};
}

/* Without a lead, a proxy whose clock is behind, or that is far from the nodes, would always be overtaken. */
static void catch_up(struct kw_batch_scheduler *scheduler, struct kw_arg payload) {
    uint64_t wall_us = kw_clock_wall_us();
    uint64_t rival_us = payload.len >= sizeof(uint64_t) ? kw_seal_wire_get(payload.data, 0) : 0;
    if (rival_us > wall_us) scheduler->lead_us = MAX(scheduler->lead_us, rival_us - wall_us + 1);
    if (++scheduler->overtaken >= 2)
        scheduler->lead_us += (uint64_t)LEAD_STEP_US << MIN(scheduler->overtaken, LEAD_DOUBLINGS_MAX);
}

static void note_commit(struct kw_batch_scheduler *scheduler) {
    scheduler->overtaken = 0;
    scheduler->lead_us = scheduler->lead_us * 15 / 16;
}

/* ---- Replies */

static void move_reply(struct kw_batch_reply *to, struct kw_batch_reply *from) {
    kw_batch_clear_reply(to);
    *to = *from;
    *from = (struct kw_batch_reply){0};
}

static bool has_replies(const struct kw_batch_reply *reply) {
    return reply->status == KW_BATCH_APPLIED && reply->payload.len > sizeof(uint64_t);
}

/*
 * A primary applies a part, replies, and fails before its replicas have confirmed that. If its successor has the marker
 * of that very attempt, the reply is right. Another attempt can have other results, such as the ID of a stream entry.
 */
static void take_final_reply(struct kw_batch_part *part, struct kw_batch_reply *reply) {
    bool has_attempt = reply->status == KW_BATCH_APPLIED && reply->payload.len >= sizeof(uint64_t);
    bool confirms_kept = has_attempt && has_replies(&part->applied) &&
                         kw_seal_wire_get(reply->payload.data, 0) == kw_seal_wire_get(part->applied.payload.data, 0);
    if (!confirms_kept) move_reply(&part->applied, reply);
    part->is_applied = true;
}

static void note_queued(struct kw_batch *batch, struct kw_batch_part *part) {
    part->was_queued = true;
    if (batch->delays_next && !batch->is_queued) {
        batch->is_queued = true;
        batch->scheduler->queued_count++;
    }
    for (size_t i = 0; i < part->count; i++) {
        const struct kw_batch_entry *entry = kw_batch_part_entry(batch, part, i);
        if (batch->is_queued) kw_slot_set_add(&batch->scheduler->queued_slots, entry->slot);
        const struct kw_request *req = kw_batch_member_at(batch, entry->member)->req;
        if (req && req->pipeline) kw_order_strict_note_cost(req, KW_ORDER_COST_QUEUED);
    }
}

static void note_obstacle(struct kw_batch_step *step) {
    struct kw_batch_part *part = &step->batch->parts[step->call.part];
    if (step->call.verb == KW_BATCH_PREPARE && step->delivery == KW_DELIVERY_LOST) {
        part->was_lost = true;
        part->has_lost_node = step->has_lost_node;
    }
    if (step->reply.status == KW_BATCH_OVERTAKEN) catch_up(step->batch->scheduler, step->reply.payload);
    if (step->reply.status == KW_BATCH_QUEUED) note_queued(step->batch, part);
    if (step->reply.status == KW_BATCH_QUEUED || step->reply.status == KW_BATCH_OVERTAKEN)
        kw_batch_handover_note_conflict(step->batch->scheduler);
    move_reply(&part->obstacle, &step->reply);
}

static void deliver(struct kw_batch *batch, const struct kw_batch_part *part) {
    struct kw_batch_scheduler *scheduler = batch->scheduler;
    size_t members = batch->has_replied ? 0 : batch->remaining;
    /* The callers of a guest come back to its own worker. */
    if (!batch->has_guests)
        kw_batch_hold_note_replies(&scheduler->hold, members, batch->prepare_us, kw_worker_now_us(scheduler->worker));
    batch->has_replied = true;
    kw_batch_members_deliver(batch, part);
}

static void report_commit(struct kw_batch *batch) {
    struct kw_batch_scheduler *scheduler = batch->scheduler;
    batch->is_reported = true;
    if (batch->coordinator.is_recovery) return;
    scheduler->worker->stats.batches_committed++;
    note_commit(scheduler);
    kw_batch_members_commit(batch);
    for (size_t i = 0; i < batch->coordinator.part_count; i++) {
        if (batch->parts[i].is_applied) deliver(batch, &batch->parts[i]);
    }
}

static void report(struct kw_batch_step *step) {
    struct kw_batch *batch = step->batch;
    struct kw_batch_part *part = &batch->parts[step->call.part];
    uint64_t now_us = kw_worker_now_us(batch->scheduler->worker);
    bool has_ended_part =
        kw_batch_coordinator_report(&batch->coordinator, &step->call, step->delivery, step->reply.status, now_us);
    if (step->reply.status == KW_BATCH_TAKEN) batch->has_taken_part = true;
    if (has_ended_part) {
        take_final_reply(part, &step->reply);
        if (batch->is_reported) deliver(batch, part);
    } else if (has_replies(&step->reply) && !part->is_applied) {
        move_reply(&part->applied, &step->reply);
    } else if (step->call.phase == KW_PHASE_PREPARING) {
        note_obstacle(step);
    }
    batch->is_due = true;
}

/* ---- Driving */

static void end(struct kw_batch *batch) {
    if (batch->remaining == 0) return;
    if (batch->coordinator.decision == KW_DECISION_ABORTED) {
        batch->scheduler->worker->stats.batches_aborted++;
        kw_batch_members_return(batch);
    } else {
        kw_batch_members_expire(batch, 0);
    }
}

static void stop_delaying(struct kw_batch *batch, uint64_t now_us) {
    struct kw_batch_scheduler *scheduler = batch->scheduler;
    if (batch == scheduler->preparing) {
        batch->prepare_us = now_us - batch->coordinator.start_us;
        scheduler->preparing = NULL;
    }
    if (batch->is_queued && --scheduler->queued_count == 0) scheduler->queued_slots = (struct kw_slot_set){0};
    batch->delays_next = batch->is_queued = false;
    scheduler->is_due = true;
}

/* Sends the calls that are due, and can free the batch. */
static void drive(struct kw_batch *batch) {
    struct kw_batch_scheduler *scheduler = batch->scheduler;
    struct kw_batch_coordinator *coordinator = &batch->coordinator;
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    batch->is_due = false;
    for (struct kw_batch_call call; kw_batch_coordinator_next(coordinator, now_us, &call);)
        kw_batch_transport_send(batch, &call);
    if (batch->delays_next && coordinator->phase != KW_PHASE_PREPARING) stop_delaying(batch, now_us);
    if (coordinator->decision == KW_DECISION_COMMITTED && !batch->is_reported) report_commit(batch);
    if (!kw_batch_coordinator_has_ended(coordinator)) {
        wake_at(scheduler, kw_batch_coordinator_wake_us(coordinator));
        return;
    }
    end(batch);
    if (batch->steps > 0) return;
    if (coordinator->is_recovery) kw_batch_sweep_note_end(batch);
    kw_batch_free(batch);
}

static void drive_all(struct kw_batch_scheduler *scheduler, bool only_due) {
    for (struct kw_batch *batch = TAILQ_FIRST(&scheduler->started), *next; batch; batch = next) {
        next = TAILQ_NEXT(batch, entry);
        if (batch->is_due || !only_due) drive(batch);
    }
}

void kw_batch_scheduler_collect(struct kw_worker *worker) {
    struct kw_batch_scheduler *scheduler = worker->batches;
    bool has_timer_fired = scheduler->has_timer_fired;
    if (!has_timer_fired && STAILQ_EMPTY(&scheduler->ended_steps)) return;
    scheduler->has_timer_fired = false;
    scheduler->is_due |= has_timer_fired;
    for (struct kw_batch_step *step; (step = STAILQ_FIRST(&scheduler->ended_steps));) {
        STAILQ_REMOVE_HEAD(&scheduler->ended_steps, entry);
        report(step);
        kw_batch_transport_free(step);
    }
    drive_all(scheduler, !has_timer_fired);
    kw_batch_handover_return_guests(scheduler);
}

/* ---- Starting */

static void start(struct kw_batch *batch) {
    struct kw_batch_scheduler *scheduler = batch->scheduler;
    /* A split command that has been tried before has the batch to itself, so its patience delays few others. */
    const struct kw_request *first = kw_batch_member_at(batch, 0)->req;
    unsigned aborts = first && !batch->has_retries ? first->order.aborts : 0;
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    uint64_t patience_us = (uint64_t)PATIENCE_US << MIN(aborts, PATIENCE_DOUBLINGS_MAX);
    if (batch->is_closed) patience_us += batch->bytes / 1024 * PATIENCE_US_PER_KIB;
    batch->id = next_id(scheduler);
    batch->since_ms = (kw_clock_wall_us() - (first ? now_us - MIN(first->start_us, now_us) : 0)) / 1000;
    batch->reserve_ms = aborts > 1 && first->order.lock_waits > 1 ? RESERVE_MS : 0;
    batch->delays_next = !batch->is_closed && !batch->has_retries;
    if (batch->delays_next) scheduler->preparing = batch;

    size_t part_count = kw_batch_record_divide(batch);
    unsigned flags = batch->has_writes ? 0 : KW_BATCH_READ_ONLY;
    if (part_count == 1 && !batch->has_scripts && !batch->has_guests) flags |= KW_BATCH_AT_ONCE;
    kw_batch_coordinator_init(&batch->coordinator, batch->coordinator.parts, (uint32_t)part_count, flags, patience_us,
                              now_us);
    kw_batch_transport_send_forgets(scheduler);
    drive(batch);
}

static bool would_queue(const struct kw_batch_scheduler *scheduler, const struct kw_batch *batch) {
    for (size_t i = 0; scheduler->queued_count > 0 && i < kw_batch_entry_count(batch); i++) {
        if (kw_slot_set_has(&scheduler->queued_slots, kw_batch_entry_at(batch, i)->slot)) return true;
    }
    return false;
}

/* Returns when a forming batch may start, or UINT64_MAX. A closed one has no room for the members that a wait brings.
 */
static uint64_t earliest_start_us(struct kw_batch_scheduler *scheduler, const struct kw_batch *batch) {
    if (batch->has_retries) return batch->retry_us;
    if (batch->is_closed) return 0;
    if (would_queue(scheduler, batch)) return UINT64_MAX;
    if (scheduler->preparing) return scheduler->preparing->coordinator.start_us + LONGEST_PREPARE_US;
    return kw_batch_hold_check(&scheduler->hold, kw_worker_now_us(scheduler->worker));
}

void kw_batch_scheduler_start(struct kw_worker *worker) {
    struct kw_batch_scheduler *scheduler = worker->batches;
    if (!scheduler->is_due) return;
    scheduler->is_due = false;
    for (struct kw_batch *batch = TAILQ_FIRST(&scheduler->forming), *next; batch; batch = next) {
        next = TAILQ_NEXT(batch, entry);
        uint64_t start_us = earliest_start_us(scheduler, batch);
        if (start_us > kw_worker_now_us(worker)) {
            wake_at(scheduler, start_us);
            continue;
        }
        kw_batch_members_drop_orphans(batch);
        if (batch->remaining == 0)
            kw_batch_free(batch);
        else if (!kw_batch_handover_try(batch))
            start(batch);
    }
    kw_batch_handover_return_guests(scheduler);
}

bool kw_batch_scheduler_has_work(const struct kw_worker *worker) {
    const struct kw_batch_scheduler *scheduler = worker->batches;
    return scheduler && (scheduler->is_due || scheduler->has_timer_fired || !STAILQ_EMPTY(&scheduler->ended_steps));
}

/* ---- Timeouts */

static void abandon(struct kw_batch *batch) {
    kw_batch_coordinator_abandon(&batch->coordinator);
    batch->scheduler->has_timer_fired = true;
}

/* A member that is overdue still gets the chance of an abort, after which its error is certain. */
static void check_timeouts(struct kw_batch *batch) {
    struct kw_worker *worker = batch->scheduler->worker;
    uint64_t age_us = kw_worker_now_us(worker) - batch->coordinator.start_us,
             timeout_us = kw_request_timeout_us(worker);
    if (age_us < batch->coordinator.patience_us + KW_UNRESPONSIVE_US) return;
    kw_batch_members_expire(batch, timeout_us);
    if (batch->remaining == 0 && age_us >= timeout_us) abandon(batch);
}

void kw_batch_scheduler_tick(struct kw_worker *worker) {
    kw_batch_sweep_tick(worker);
    struct kw_batch_scheduler *scheduler = worker->batches;
    if (!scheduler) return;
    for (struct kw_batch *batch = TAILQ_FIRST(&scheduler->started); batch; batch = TAILQ_NEXT(batch, entry))
        check_timeouts(batch);
    kw_batch_handover_return_guests(scheduler);
    kw_batch_transport_send_forgets(scheduler);
    if (worker->links.dirty || worker->clients.dirty || scheduler->has_timer_fired) kw_worker_wake(worker);
}

bool kw_batch_scheduler_needs_leaving_node(const struct kw_worker *worker) {
    if (!worker->batches || !worker->routes.leaving) return false;
    for (const struct kw_batch *batch = TAILQ_FIRST(&worker->batches->started); batch;
         batch = TAILQ_NEXT(batch, entry)) {
        if (!batch->has_writes || kw_batch_coordinator_has_ended(&batch->coordinator)) continue;
        for (size_t i = 0; i < batch->coordinator.part_count; i++) {
            const struct kw_node *node = kw_worker_owner(worker, batch->coordinator.parts[i].slot);
            if (node == worker->routes.leaving && !batch->parts[i].is_applied) return true;
        }
    }
    for (const struct kw_batch *batch = TAILQ_FIRST(&worker->batches->forming); batch;
         batch = TAILQ_NEXT(batch, entry)) {
        for (size_t i = 0; i < kw_batch_entry_count(batch); i++) {
            if (kw_worker_owner(worker, kw_batch_entry_at(batch, i)->slot) == worker->routes.leaving) return true;
        }
    }
    return false;
}

/* ---- Exiting */

bool kw_batch_scheduler_is_busy(const struct kw_worker *worker) {
    const struct kw_batch_scheduler *scheduler = worker->batches;
    if (!scheduler) return false;
    return !TAILQ_EMPTY(&scheduler->forming) || !TAILQ_EMPTY(&scheduler->started) || !TAILQ_EMPTY(&scheduler->away) ||
           scheduler->forgets.len > 0;
}

void kw_batch_scheduler_abandon(struct kw_worker *worker) {
    if (!kw_batch_scheduler_is_busy(worker)) return;
    struct kw_batch_scheduler *scheduler = worker->batches;
    for (struct kw_batch *batch = TAILQ_FIRST(&scheduler->started); batch; batch = TAILQ_NEXT(batch, entry))
        abandon(batch);
    kw_str_clear(&scheduler->forgets);
    for (struct kw_node *node = worker->nodes; node; node = node->next) kw_link_pool_close_node(node, "shutting down");
    kw_worker_wake(worker);
}

void kw_batch_scheduler_stop(struct kw_worker *worker) {
    if (worker->batches) uv_close((uv_handle_t *)&worker->batches->timer, NULL);
}

void kw_batch_scheduler_deinit(struct kw_worker *worker) {
    struct kw_batch_scheduler *scheduler = worker->batches;
    if (!scheduler) return;
    KW_ASSERT(TAILQ_EMPTY(&scheduler->forming) && TAILQ_EMPTY(&scheduler->started));
    kw_str_deinit(&scheduler->forgets);
    kw_str_deinit(&scheduler->admissions);
    kw_free(scheduler);
    worker->batches = NULL;
}
