/*
 * All clients of a worker share one forming batch. Its members wait for each other's shards, so a request joins only
 * if its own are able to serve it now.
 */
#include "proxy/batch/forming.h"

#include <string.h>

#include "proxy/batch/members.h"
#include "proxy/batch/record.h"
#include "proxy/core/consistency.h"
#include "proxy/order/order.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/retry/expiry.h"
#include "proxy/request/retry/inquiry.h"
#include "proxy/upstream/link.h"

/* A larger command has a batch to itself. */
enum { MAX_ENTRIES = 1000, MAX_BYTES = 256 * 1024 };

/* What was found out about a node in one iteration of the event loop. */
struct admission {
    uint64_t checked_us;
    bool is_responsive, has_replicas;
};

/* The requests of one step, or the entries of a guest. */
struct command {
    struct kw_request *first, *end;
    struct kw_durability level;
    size_t entries, bytes;
    struct kw_request *obstacle; /* the first that cannot join now, or NULL */
};

/* ---- Nodes */

static KW_INLINE const struct admission *check_node(struct kw_batch_scheduler *scheduler, const struct kw_node *node) {
    while (KW_UNLIKELY(scheduler->admissions.len <= node->index * sizeof(struct admission)))
        kw_str_append(&scheduler->admissions, &(struct admission){0}, sizeof(struct admission));
    struct admission *admission = (struct admission *)scheduler->admissions.data + node->index;
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    if (KW_LIKELY(admission->checked_us == now_us)) return admission;
    admission->checked_us = now_us;
    admission->is_responsive = kw_node_is_responsive(node);
    admission->has_replicas = kw_order_confirm_lag_us(&node->seals.shard, 0) < KW_UNRESPONSIVE_US;
    return admission;
}

static KW_INLINE bool can_serve(struct kw_batch_scheduler *scheduler, unsigned slot, bool writes,
                                struct kw_durability level) {
    struct kw_worker *worker = scheduler->worker;
    struct kw_node *node = kw_worker_owner(worker, slot);
    if (!node || node->failed || kw_routing_is_open(&worker->routes, (int)slot)) return false;
    const struct admission *admission = check_node(scheduler, node);
    if (!admission->is_responsive) return false;
    /* A read joins a batch with writes, which must not reach a node that is about to be paused. */
    return kw_durable_may_send(node, writes ? level : (struct kw_durability){0}) &&
           (!writes || admission->has_replicas);
}

static KW_INLINE bool can_serve_request(struct kw_batch_scheduler *scheduler, const struct kw_request *req,
                                        struct kw_durability level) {
    const struct kw_order_txn *txn = req->order.txn;
    bool writes = !kw_request_is_read(req);
    if (KW_LIKELY(!txn)) {
        if (kw_order_loss_is_pending(req) || req->order.awaits_ask) return false;
        return can_serve(scheduler, (unsigned)req->plan.slot, writes, level);
    }
    for (size_t i = 0; i < txn->slot_count; i++) {
        if (!can_serve(scheduler, txn->slots[i], writes, level)) return false;
    }
    return true;
}

static KW_INLINE struct command inspect(struct kw_batch_scheduler *scheduler, const struct kw_order_step *step) {
    struct command command = {.first = step->req, .end = step->last->order.next};
    command.level = kw_durable_required(scheduler->worker, step->req);
    for (struct kw_request *req = command.first; req != command.end; req = req->order.next) {
        command.entries += kw_batch_record_count_entries(req);
        command.bytes += kw_frame_bytes(&req->frame);
        if (!command.obstacle && !can_serve_request(scheduler, req, command.level)) command.obstacle = req;
    }
    return command;
}

/* ---- Split commands that cannot join */

static void fail(struct kw_request *part) {
    kw_batch_members_blame(part);
    kw_order_retry_give_up(part);
    kw_order_queue_schedule_pass(part->pipeline);
}

/* An obstacle that lasts must cost a pipeline one timeout, not one for each command. The part has its error. */
static void share_timeout(const struct kw_order_step *step, struct kw_request *part) {
    if (!step->has_waited || !kw_order_outage_follows_timeout(part)) return;
    kw_order_outage_note_timeout(part->pipeline);
    fail(part);
}

static void wait_for_node(const struct kw_order_step *step, struct kw_request *part) {
    struct kw_worker *worker = part->pipeline->worker;
    struct kw_node *node = kw_request_node(worker, part);
    /* Nothing else may be sending to the node, which is how the proxy finds out that it works again. */
    const struct kw_link *link = node && !node->failed ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    if (link) kw_link_seals_repeat(node);
    kw_order_batch_defer(step->req, step->last);
    kw_batch_members_blame(part);
    if (kw_routing_is_open(&worker->routes, part->plan.slot)) {
        kw_request_reply_error(worker, part, KW_STILL_MIGRATING, part->plan.slot);
        share_timeout(step, part);
    } else if (step->has_waited && kw_request_expiry_in_queue(part, link)) {
        kw_request_expiry_explain(worker, part);
        share_timeout(step, part);
    } else if (!link || node->failures > 0) {
        kw_order_loss_note_missing_node(step->req);
    }
}

static void wait_for_batches(const struct kw_order_step *step) {
    struct kw_request *first = step->req;
    struct kw_worker *worker = first->pipeline->worker;
    if (!kw_consistency_is_strict(first->pipeline)) { /* the cluster has turned out not to be attached */
        for (struct kw_request *part = first; part != step->last->order.next; part = part->order.next)
            part->plan.flags &= ~(uint32_t)KW_REQF_STRICT;
        kw_order_batch_note_relaxed(first->pipeline);
        return;
    }
    kw_order_batch_defer(first, step->last);
    kw_batch_members_blame(first);
    kw_request_reply_error(worker, first,
                           "TRYAGAIN A command with keys in several slots needs a cluster that is attached to the "
                           "metadata service, and this proxy has not found one within 'request-timeout'. The command "
                           "did not run. Run `keyway-cli status`.");
    share_timeout(step, first);
}

/* ---- Choosing the batch */

/* A command that has made a batch abort may do so again, so it stays away from other clients' new commands. */
static bool has_caused_abort(const struct command *command) {
    return command->first && command->first->order.aborts > 0;
}

/* Such transactions share a batch. Separate ones would overrun the queue for a hot key. */
static bool is_retry(const struct command *command) {
    return has_caused_abort(command) && command->first->order.txn;
}

static bool has_room(const struct kw_batch *batch, const struct command *command) {
    if (batch->is_closed || batch->replicas != command->level.replicas) return false;
    if (is_retry(command) && !batch->has_retries) return false;
    return kw_batch_entry_count(batch) + command->entries <= MAX_ENTRIES && batch->bytes + command->bytes <= MAX_BYTES;
}

static bool runs_alone(const struct command *command) {
    if (has_caused_abort(command) && !is_retry(command)) return true;
    return command->entries > MAX_ENTRIES || command->bytes > MAX_BYTES;
}

static struct kw_batch *choose_batch(struct kw_batch_scheduler *scheduler, const struct command *command) {
    bool is_alone = runs_alone(command);
    struct kw_batch *batch = is_alone ? NULL : TAILQ_FIRST(&scheduler->forming);
    for (; batch; batch = TAILQ_NEXT(batch, entry)) {
        if (batch->replicas != command->level.replicas || batch->has_retries != is_retry(command)) continue;
        if (has_room(batch, command)) break;
        batch->is_closed = true;
    }
    if (batch) return batch;

    batch = kw_batch_new(scheduler, command->level.replicas);
    batch->is_closed = is_alone;
    batch->has_retries = is_retry(command);
    if (batch->has_retries)
        batch->retry_us = kw_worker_now_us(scheduler->worker) + kw_order_batch_retry_delay_us(command->first);
    return batch;
}

bool kw_batch_forming_join(const struct kw_order_step *step) {
    KW_ASSERT(step->action == KW_ORDER_BATCH && step->req->state == KW_REQ_PARKED);
    /* Until the client's earlier members have committed, only their own batch can keep the order. */
    struct kw_batch *batch = step->previous && !step->previous->order.is_committed ? step->previous->batch : NULL;
    if (batch && batch->is_closed) return false;
    struct kw_worker *worker = step->req->pipeline->worker;
    if (step->req->parent && !kw_order_batch_is_available(worker)) {
        wait_for_batches(step);
        return false;
    }
    if (KW_UNLIKELY(kw_order_loss_is_abandoned(step->req))) {
        kw_inquiry_reply_error(worker, step->req, KW_LOSS_TOO_LATE);
        fail(step->req);
        return false;
    }

    struct kw_batch_scheduler *scheduler = kw_batch_get_scheduler(worker);
    const struct command command = inspect(scheduler, step);
    if (KW_UNLIKELY(command.obstacle != NULL)) {
        if (step->previous) return false; /* the node may work again by the time that its turn has come */
        if (step->req->parent)
            wait_for_node(step, command.obstacle);
        else
            kw_order_batch_exclude(step->req, false);
        return false;
    }
    if (batch && (runs_alone(&command) || !has_room(batch, &command))) {
        batch->is_closed = scheduler->is_due = true;
        return false;
    }
    if (!batch) batch = choose_batch(scheduler, &command);
    for (struct kw_request *req = command.first; req != command.end; req = req->order.next) {
        kw_order_batch_add(req, batch);
        kw_batch_record_add(batch, req, req != command.first);
        kw_batch_hold_note_join(&scheduler->hold, !TAILQ_EMPTY(&scheduler->started));
    }
    scheduler->is_due = true;
    return true;
}

void kw_batch_forming_add_guest(struct kw_batch_scheduler *scheduler, struct kw_batch_guest *guest) {
    const struct command command = {.level = kw_durability_of_index(guest->replicas),
                                    .entries = guest->entries.len / sizeof(struct kw_batch_entry),
                                    .bytes = guest->commands.len};
    kw_batch_record_add_guest(choose_batch(scheduler, &command), guest);
    scheduler->is_due = true;
}
