/* Remembers what precedes each request, per slot and overall, and derives from that whether the request may go. */
#include "proxy/order/pass.h"

#include <string.h>
#include <sys/param.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/batch.h"
#include "proxy/order/deadline.h"
#include "proxy/order/locks.h"
#include "proxy/order/loss.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/order/strict.h"
#include "proxy/order/timed_read.h"
#include "proxy/order/txn.h"

enum { LINK_RETRY_US = 10 * 1000, BACKOFF_MIN_MS = 5, BACKOFF_MAX_MS = 100 };

/* ---- Remembering the earlier requests */

static void forget_slots(struct kw_order_tables *tables) {
    if (++tables->generation > 0) return;
    memset(tables->slots, 0, sizeof(tables->slots));
    tables->generation = 1;
}

static bool has_request(const struct kw_order_tables *tables, int slot) {
    return tables->slots[slot].generation == tables->generation;
}

static void hold_slot(struct kw_order_tables *tables, int slot, enum kw_order_hold hold) {
    tables->slots[slot].generation = tables->generation;
    tables->slots[slot].hold = (uint8_t)hold;
}

/* The parts of a broadcast are adjacent, so anything before the first precedes them all. */
static void note_group(struct kw_order_earlier *earlier, const struct kw_request *req) {
    if (!(req->plan.flags & KW_REQF_ANY_SLOT)) return;
    if (req->parent && req->parent == earlier->group) return;
    earlier->group = req->parent;
    earlier->is_group_first = !earlier->has_request;
}

static void note_request(struct kw_order_earlier *earlier, const struct kw_request *req) {
    note_group(earlier, req);
    earlier->has_request = true;
    /* A read that follows `read-from` keeps only the order of its own slot. */
    if (kw_order_strict_applies(req) || !kw_request_is_read(req) || req->plan.slot < 0)
        earlier->has_ordered = earlier->has_unbatched = true;
    if (req->plan.flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE)) earlier->has_barrier = true;
    if (req->plan.flags & KW_REQF_WRAPPED_SCRIPT) earlier->has_undeclared_keys = true;
    if (kw_request_is_write(req)) earlier->has_write = true;
}

static void note_inflight(struct kw_worker *worker, const struct kw_request *req) {
    KW_ASSERT(kw_request_has_link(req));
    struct kw_order_tables *tables = &worker->order;
    note_request(&tables->earlier, req);
    if (req->plan.slot < 0) return;
    struct kw_order_slot *slot = &tables->slots[req->plan.slot];
    if (!has_request(tables, req->plan.slot)) {
        *slot = (struct kw_order_slot){req->attempt.link, tables->generation, KW_HOLD_NONE};
    } else if (slot->link != req->attempt.link) {
        slot->hold = KW_HOLD_TWO_LINKS;
    }
    bool admits_reads = slot->hold == KW_HOLD_NONE || slot->hold == KW_HOLD_MULTIKEY_READ;
    if (req->order.is_multikey && admits_reads)
        slot->hold = kw_request_is_read(req) ? KW_HOLD_MULTIKEY_READ : KW_HOLD_MULTIKEY;
    if (kw_routing_is_open(&worker->routes, req->plan.slot)) slot->hold = KW_HOLD_MIGRATING;
}

static void note_parked(struct kw_order_tables *tables, const struct kw_request *req) {
    note_request(&tables->earlier, req);
    if (req->plan.slot >= 0) hold_slot(tables, req->plan.slot, KW_HOLD_EARLIER_PARKED);
}

/* `is_in_batch` means that the transaction has joined the batch that this pass is starting. */
static void note_txn(struct kw_order_tables *tables, const struct kw_request *req, bool is_in_batch) {
    const struct kw_order_txn *txn = req->order.txn;
    note_request(&tables->earlier, req);
    tables->earlier.has_txn = tables->earlier.stops_clocks = true;
    if (txn->is_started && txn->only_reads && !is_in_batch) tables->earlier.reading_txns++;
    enum kw_order_hold hold = is_in_batch ? KW_HOLD_EARLIER_BATCH : KW_HOLD_EARLIER_PARKED;
    for (size_t i = 0; i < txn->slot_count; i++) hold_slot(tables, txn->slots[i], hold);
}

static KW_INLINE void note_member(struct kw_order_tables *tables, const struct kw_request *req) {
    struct kw_order_earlier *earlier = &tables->earlier;
    earlier->has_request = earlier->has_ordered = true;
    earlier->last_member = req;
    if (KW_LIKELY(!req->pipeline->order.has_relaxed)) return;
    earlier->has_write = true;
    const struct kw_order_txn *txn = req->order.txn;
    hold_slot(tables, req->plan.slot, KW_HOLD_EARLIER_MEMBER);
    for (size_t i = 0; txn && i < txn->slot_count; i++) hold_slot(tables, txn->slots[i], KW_HOLD_EARLIER_MEMBER);
}

/* ---- Deciding about one request */

static bool waits_as_strict(const struct kw_order_earlier *earlier, const struct kw_request *req) {
    if (!kw_order_strict_applies(req) || req->order.is_timed) return false;
    return kw_order_strict_is_part(req) || (earlier->has_ordered && !kw_order_strict_may_follow(req));
}

static enum kw_order_hold hold_for_any_slot(struct kw_order_earlier *earlier, const struct kw_request *req) {
    if (req->plan.flags & KW_REQF_ANY_SLOT) {
        note_group(earlier, req);
        return earlier->is_group_first ? KW_HOLD_NONE : KW_HOLD_RUNS_ALONE;
    }
    if (waits_as_strict(earlier, req)) return KW_HOLD_STRICT;
    if (earlier->has_barrier) return KW_HOLD_BARRIER;
    if (req->plan.flags & KW_REQF_EXCLUSIVE && earlier->has_request) return KW_HOLD_RUNS_ALONE;
    if (kw_request_is_message(req) && earlier->has_write) return KW_HOLD_EARLIER_WRITE;
    if (req->order.awaits_store) return KW_HOLD_EARLIER_STORE;
    /* A script can publish too, or use a key in any slot. */
    bool reaches_other_slots = req->plan.slot < 0 || req->plan.flags & (KW_REQF_PUBLISH | KW_REQF_RUNS_SCRIPTS);
    return earlier->has_txn && reaches_other_slots ? KW_HOLD_EARLIER_TXN : KW_HOLD_NONE;
}

/* Sets step->link if the request may follow earlier ones. */
static enum kw_order_hold hold_for_own_slot(const struct kw_order_tables *tables, struct kw_order_step *step) {
    const struct kw_request *req = step->req;
    if (req->plan.slot < 0 || req->plan.flags & KW_REQF_EXCLUSIVE) return KW_HOLD_NONE;
    if (req->order.hold == KW_HOLD_LATER_INFLIGHT) return KW_HOLD_LATER_INFLIGHT; /* see find_later_inflight() */
    if (!has_request(tables, req->plan.slot)) return KW_HOLD_NONE;
    const struct kw_order_slot *slot = &tables->slots[req->plan.slot];
    bool are_both_reads = slot->hold == KW_HOLD_MULTIKEY_READ && kw_request_is_read(req);
    if (slot->hold != KW_HOLD_NONE && !are_both_reads) return slot->hold;
    step->link = slot->link;
    return KW_HOLD_NONE;
}

static bool is_delegated(const struct kw_request *req) {
    return req->is_async || req->fence.token_query;
}

static enum kw_order_hold hold_for_itself(struct kw_order_pass *pass, const struct kw_order_step *step) {
    const struct kw_order_entry *entry = &step->req->order;
    unsigned *lock_retries = &pass->pipeline->worker->order.earlier.lock_retries;
    if (entry->awaits_ask && step->req->attempt.asking) return KW_HOLD_ASK;
    /* Slow start: resending the whole pipeline after every rejection would take quadratic time. */
    bool is_following_retry = step->link && entry->was_rejected;
    if (is_following_retry && *lock_retries >= pass->pipeline->order.retry_window) return KW_HOLD_RETRY_WINDOW;
    if (entry->retry_us > pass->now_us) {
        pass->due_us = MIN(pass->due_us, entry->retry_us);
        return KW_HOLD_BACKOFF;
    }
    *lock_retries += entry->was_rejected;
    return is_delegated(step->req) ? KW_HOLD_DELEGATED : KW_HOLD_NONE;
}

/* A request that has been sent keeps its deadline, unless it was rejected with a strict bundle and is back in line. */
static bool should_stop_clock(const struct kw_order_earlier *earlier, const struct kw_request *req,
                              enum kw_order_hold hold) {
    if (hold == KW_HOLD_NONE || !earlier->stops_clocks || req->order.is_in_doubt) return false;
    return !req->attempt.sent_us || hold == KW_HOLD_STRICT;
}

static void update_clock(struct kw_order_pass *pass, struct kw_order_step *step, enum kw_order_hold hold) {
    struct kw_order_earlier *earlier = &pass->pipeline->worker->order.earlier;
    struct kw_request *req = step->req;
    if (hold == KW_HOLD_STRICT || hold == KW_HOLD_EARLIER_STORE) earlier->stops_clocks = true;
    if (!should_stop_clock(earlier, req, hold)) {
        step->has_waited = req->order.is_clock_stopped;
        kw_order_deadline_restart_clock(req);
        return;
    }
    kw_order_deadline_stop_clock(req);
    /* kw_node_sweep() must find a request with a target in the waiting list. */
    if (earlier->has_txn && !req->attempt.target) pass->awaiting_txn++;
}

static enum kw_order_hold find_hold(struct kw_order_pass *pass, struct kw_order_step *step) {
    struct kw_order_tables *tables = &pass->pipeline->worker->order;
    enum kw_order_hold hold = hold_for_any_slot(&tables->earlier, step->req);
    if (hold == KW_HOLD_NONE) hold = hold_for_own_slot(tables, step);
    update_clock(pass, step, hold);
    return hold == KW_HOLD_NONE ? hold_for_itself(pass, step) : hold;
}

/*
 * An upload cannot be mapped again before it is complete, but it must not overtake a request that is withdrawn. A
 * request that was lost fails instead, because its replacement would know nothing of the first attempt.
 */
static bool must_withdraw(const struct kw_request *req) {
    if (!req->replay.is_outdated || kw_order_loss_needs_proof(req)) return false;
    return req->attempt.is_streamed ? req != req->pipeline->queue_head : !is_delegated(req);
}

/* ---- Strict requests */

static bool has_unbatched_request(const struct kw_order_tables *tables, int slot) {
    return has_request(tables, slot) && tables->slots[slot].hold != KW_HOLD_EARLIER_MEMBER;
}

/* Returns true if an earlier read that is not strict has one of the step's slots. */
static bool follows_relaxed_read(const struct kw_order_tables *tables, const struct kw_order_step *step) {
    if (KW_LIKELY(!step->req->pipeline->order.has_relaxed)) return false;
    for (const struct kw_request *req = step->req; req != step->last->order.next; req = req->order.next) {
        const struct kw_order_txn *txn = req->order.txn;
        if (has_unbatched_request(tables, req->plan.slot)) return true;
        for (size_t i = 0; txn && i < txn->slot_count; i++) {
            if (has_unbatched_request(tables, txn->slots[i])) return true;
        }
    }
    return false;
}

/* The parts that are left of a command must not run without one that has failed. That one has the reason. */
static void fail_parts(struct kw_request *first, const struct kw_request *last) {
    for (struct kw_request *part = first; part != last->order.next; part = part->order.next) {
        if (part->state != KW_REQ_PARKED || part->order.must_fail) continue;
        if (part->parent->group->cause == part) part->parent->group->cause = NULL;
        kw_order_loss_drop_reply(part);
        kw_request_reply_error(part->pipeline->worker, part,
                               "TRYAGAIN Another shard could not serve its keys. The command did not run.");
        kw_order_retry_give_up(part);
    }
}

/* Sets step->last, and returns true, if the parts of a split command can go now. */
static bool prepare_parts(struct kw_order_pass *pass, struct kw_order_step *step) {
    struct kw_request *first = step->req;
    const struct kw_request *previous = first->order.prev;
    if (previous && kw_request_root(previous) == kw_request_root(first)) return false;
    bool is_whole;
    step->last = kw_order_batch_last_part(first, &is_whole);
    if (is_whole) return true;
    if (kw_order_batch_has_lost_part(first)) fail_parts(first, step->last);
    pass->due_us = MIN(pass->due_us, first->order.retry_us ? first->order.retry_us : UINT64_MAX);
    return false;
}

/* Makes the request a timed read if it can be one. Otherwise, returns true if it is for a batch. */
static bool choose_batch(struct kw_order_pass *pass, struct kw_order_step *step) {
    const struct kw_order_tables *tables = &pass->pipeline->worker->order;
    struct kw_request *req = step->req;
    const struct kw_request *previous = req->order.prev;
    bool follows_timed = previous && previous->order.is_timed;
    bool is_part = kw_order_strict_is_part(req);
    if (tables->earlier.has_unbatched && !follows_timed) return false;
    bool continues_command = follows_timed && is_part && kw_request_root(previous) == kw_request_root(req);
    step->last = req;
    if (is_part && !continues_command && !prepare_parts(pass, step)) return false;
    if (kw_request_is_read(req) && (continues_command || req->order.retry_us <= pass->now_us))
        kw_order_timed_read_try_start(req, req->order.next && !req->order.was_rejected);
    if (req->order.is_timed || tables->earlier.has_unbatched || follows_relaxed_read(tables, step)) return false;
    step->previous = tables->earlier.last_member;
    if (!is_part && req->order.hold == KW_HOLD_LATER_INFLIGHT) return false; /* see find_later_inflight() */
    if (is_part) return true;
    step->last = kw_order_batch_last_lookup(req);
    return kw_order_batch_is_wanted(req, step->previous != NULL);
}

/*
 * The requests of the step have not joined a batch. The timeout of a split command runs unless an earlier member holds
 * it back. Any other request takes the ordinary path in the next pass, which must still see that it has waited.
 */
static void hold_unbatched(struct kw_order_pass *pass, const struct kw_order_step *step) {
    struct kw_order_tables *tables = &pass->pipeline->worker->order;
    for (struct kw_request *req = step->req; req != step->last->order.next; req = req->order.next) {
        req->order.hold = step->previous ? KW_HOLD_STRICT : KW_HOLD_BACKOFF;
        if (step->previous && !req->order.is_in_doubt)
            kw_order_deadline_stop_clock(req);
        else if (req->parent)
            kw_order_deadline_restart_clock(req);
        if (req->order.txn)
            note_txn(tables, req, false);
        else
            note_parked(tables, req);
    }
    if (step->req->order.retry_us > pass->now_us) pass->due_us = MIN(pass->due_us, step->req->order.retry_us);
}

/*
 * Ends the pass if all requests after a strict one that waits are simply waiting too. A long pipeline gets a pass for
 * each round trip, which would otherwise cost more than its requests.
 */
static void skip_waiting(struct kw_order_pass *pass, const struct kw_request *held) {
    const struct kw_order_queue *queue = &pass->pipeline->order;
    if (held->order.hold != KW_HOLD_STRICT) return;
    if (queue->has_relaxed || queue->has_retries || pass->pipeline->has_outdated) return;
    for (struct kw_request *req = queue->tail; req != held && !req->order.is_clock_stopped; req = req->order.prev) {
        if (req->state == KW_REQ_PARKED && !req->order.is_in_doubt) kw_order_deadline_stop_clock(req);
    }
    pass->next = NULL;
}

/* ---- Any request */

/* Returns true if the caller must carry out `step` for this parked request. */
static bool decide(struct kw_order_pass *pass, struct kw_request *req, struct kw_order_step *step) {
    struct kw_order_tables *tables = &pass->pipeline->worker->order;
    *step = (struct kw_order_step){.req = req};
    if (!req->order.must_fail && must_withdraw(req)) {
        kw_order_queue_withdraw(req);
        return false;
    }
    bool may_batch = kw_order_strict_applies(req) && !req->order.is_timed && !req->order.must_fail;
    if (may_batch && choose_batch(pass, step)) {
        step->action = KW_ORDER_BATCH;
        step->has_waited = req->order.is_clock_stopped;
        pass->next = step->last->order.next;
        bool is_due = !req->parent || req->order.retry_us <= pass->now_us;
        if (!is_due) hold_unbatched(pass, step);
        return is_due;
    }
    if (req->order.must_fail) {
        step->action = KW_ORDER_FAIL;
        return true;
    }
    if (req->order.txn) {
        step->action = KW_ORDER_START;
        pass->awaiting_txn++;
        if (req->order.txn->is_started) note_txn(tables, req, false);
        return !req->order.txn->is_started;
    }
    step->action = KW_ORDER_SEND;
    enum kw_order_hold hold = find_hold(pass, step);
    req->order.hold = (uint8_t)hold;
    if (hold == KW_HOLD_NONE) return true;
    note_parked(tables, req);
    skip_waiting(pass, req);
    return false;
}

bool kw_order_pass_accept_link(const struct kw_order_step *step, const struct kw_link *link,
                               enum kw_module_state module) {
    struct kw_request *req = step->req;
    KW_ASSERT(step->action == KW_ORDER_SEND && req->state == KW_REQ_PARKED && link);
    req->order.is_follower = step->link && kw_order_locks_may_reorder(req, module);
    if (step->link && step->link != link) {
        req->order.hold = KW_HOLD_OTHER_LINK;
    } else if (req->order.is_follower && !kw_order_locks_can_tag(req, module)) {
        req->order.hold = KW_HOLD_NO_TAG;
    }
    return req->order.hold == KW_HOLD_NONE;
}

void kw_order_pass_await_link(struct kw_request *req) {
    req->order.hold = KW_HOLD_NO_LINK;
    req->order.retry_us = kw_worker_now_us(req->pipeline->worker) + LINK_RETRY_US;
}

/* ---- The pass */

bool kw_order_pass_is_due(struct kw_pipeline *pipeline, bool is_periodic) {
    if (pipeline->order.needs_pass) return true;
    return is_periodic && (int32_t)(kw_worker_now_ms(pipeline->worker) - pipeline->order.pass_due_ms) >= 0;
}

static void find_later_inflight(struct kw_pipeline *pipeline) {
    struct kw_order_tables *tables = &pipeline->worker->order;
    forget_slots(tables);
    for (struct kw_request *req = pipeline->order.tail; req; req = req->order.prev) {
        if (req->plan.slot < 0) continue;
        if (kw_request_has_link(req))
            hold_slot(tables, req->plan.slot, KW_HOLD_LATER_INFLIGHT);
        else
            req->order.hold = has_request(tables, req->plan.slot) ? KW_HOLD_LATER_INFLIGHT : KW_HOLD_NONE;
    }
}

void kw_order_pass_begin(struct kw_order_pass *pass, struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    *pass = (struct kw_order_pass){
        .pipeline = pipeline, .next = pipeline->order.head, .now_us = kw_worker_now_us(worker), .due_us = UINT64_MAX};
    pipeline->order.needs_pass = false;
    /* A client that is about to be closed would never learn that a later command ran. */
    pass->has_ended = kw_pipeline_is_cut_off(pipeline);
    if (pass->has_ended) return;
    if (pipeline->order.has_relaxed) kw_order_push_find_waiting(&pipeline->order);
    if (pipeline->order.has_retries) find_later_inflight(pipeline);
    forget_slots(&worker->order);
    worker->order.earlier = (struct kw_order_earlier){0};
}

/* Backs off exponentially, because a fruitless pass over many requests delays other clients. */
static void schedule_periodic_pass(const struct kw_order_pass *pass) {
    struct kw_order_queue *queue = &pass->pipeline->order;
    unsigned backoff_ms = pass->has_sent ? 0 : queue->pass_backoff_ms * 2U;
    queue->pass_backoff_ms = (uint16_t)MIN(MAX(backoff_ms, BACKOFF_MIN_MS), BACKOFF_MAX_MS);
    queue->pass_due_ms = kw_worker_now_ms(pass->pipeline->worker) + queue->pass_backoff_ms;
    if (pass->due_us == UINT64_MAX) return;
    uint32_t retry_ms = (uint32_t)((pass->due_us + 999) / 1000);
    if ((int32_t)(retry_ms - queue->pass_due_ms) < 0) queue->pass_due_ms = retry_ms;
}

static void end_pass(struct kw_order_pass *pass) {
    struct kw_pipeline *pipeline = pass->pipeline;
    pass->has_ended = true;
    schedule_periodic_pass(pass);
    bool only_awaits_txns = pass->awaiting_txn > 0 && pass->awaiting_txn == pipeline->order.parked;
    if (only_awaits_txns && !pipeline->order.needs_pass) kw_order_queue_await_txn(pipeline);
}

bool kw_order_pass_next(struct kw_order_pass *pass, struct kw_order_step *step) {
    struct kw_worker *worker = pass->pipeline->worker;
    if (pass->has_ended) return false;
    for (struct kw_request *req; (req = pass->next);) {
        pass->next = req->order.next;
        if (kw_request_has_link(req)) {
            worker->order.earlier.lock_retries += req->order.was_rejected;
            note_inflight(worker, req);
        } else if (req->state == KW_REQ_BATCHED) {
            note_member(&worker->order, req);
        } else if (req->state == KW_REQ_ANSWERED) {
            note_request(&worker->order.earlier, req);
        } else if (req->state == KW_REQ_PARKED && decide(pass, req, step)) {
            return true;
        }
    }
    end_pass(pass);
    return false;
}

static void note_sent(struct kw_worker *worker, const struct kw_request *req) {
    note_inflight(worker, req);
    const struct kw_request *next = req->order.next;
    if (!next || next->state != KW_REQ_PARKED || !kw_order_strict_applies(next) || req->order.is_timed) return;
    if (!kw_order_strict_may_follow(next)) kw_order_strict_note_cost(req, KW_ORDER_COST_ALONE);
}

void kw_order_pass_report(struct kw_order_pass *pass, const struct kw_order_step *step, enum kw_order_result result) {
    struct kw_worker *worker = pass->pipeline->worker;
    struct kw_request *req = step->req;
    if (pass->pipeline->closing) {
        pass->has_ended = true; /* its requests are gone */
    } else if (kw_pipeline_is_cut_off(pass->pipeline)) {
        pass->has_ended = true; /* the step's error has done that: see kw_order_pass_begin() */
    } else if (step->action == KW_ORDER_START) {
        note_txn(&worker->order, req, result == KW_ORDER_SENT && kw_order_txn_may_join_batch(req->order.txn));
        req->order.txn->keeps_apart = false;
    } else if (step->action == KW_ORDER_BATCH && result == KW_ORDER_SENT) {
        pass->has_sent = true;
        for (; req != step->last->order.next; req = req->order.next) note_member(&worker->order, req);
    } else if (step->action == KW_ORDER_BATCH) {
        hold_unbatched(pass, step);
    } else if (result == KW_ORDER_HELD) {
        if (req->order.hold == KW_HOLD_NONE) req->order.hold = KW_HOLD_FEATURE;
        note_parked(&worker->order, req);
    } else if (step->action == KW_ORDER_SEND) {
        pass->has_sent = true;
        if (result == KW_ORDER_SENT) note_sent(worker, req);
    }
}
