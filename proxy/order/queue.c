/* Keeps the list of active requests and its counters consistent. Appending and removing take constant time. */
#include "proxy/order/queue.h"

#include <string.h>

#include "base/alloc.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/deadline.h"
#include "proxy/order/push.h"
#include "proxy/order/strict.h"
#include "proxy/order/timed_read.h"

/* ---- The worker's list of waiting clients */

static void add_waiting(struct kw_pipeline *pipeline) {
    struct kw_order_tables *tables = &pipeline->worker->order;
    if (pipeline->order.waiting_index > 0) return;
    if (tables->waiting_count == tables->waiting_cap) {
        tables->waiting_cap = tables->waiting_cap ? tables->waiting_cap * 2 : 16;
        tables->waiting = kw_realloc(tables->waiting, tables->waiting_cap * sizeof(*tables->waiting));
    }
    tables->waiting[tables->waiting_count++] = pipeline;
    pipeline->order.waiting_index = tables->waiting_count;
    tables->needs_timer = true;
}

/* The last client takes the free place, so callers must iterate over the list backward. */
static KW_NOINLINE void remove_waiting(struct kw_pipeline *pipeline) {
    struct kw_order_tables *tables = &pipeline->worker->order;
    uint32_t index = pipeline->order.waiting_index;
    if (index == 0) return;
    KW_ASSERT(tables->waiting[index - 1] == pipeline);
    struct kw_pipeline *last = tables->waiting[--tables->waiting_count];
    tables->waiting[index - 1] = last;
    last->order.waiting_index = index;
    pipeline->order.waiting_index = 0;
}

void kw_order_queue_await_txn(struct kw_pipeline *pipeline) {
    if (pipeline->order.head->order.txn) remove_waiting(pipeline);
}

/* Undoes that, if it applies. */
static KW_NOINLINE void stop_awaiting_txn(struct kw_pipeline *pipeline) {
    const struct kw_order_queue *queue = &pipeline->order;
    if (queue->parked == 0 || queue->waiting_index > 0) return;
    if (queue->head && queue->head->order.txn) add_waiting(pipeline);
}

void kw_order_queue_set_asleep(struct kw_pipeline *pipeline, bool asleep) {
    KW_ASSERT(!asleep || pipeline->order.parked > 0);
    uint32_t sleepers = asleep;
    if (pipeline->order.parked > sleepers)
        add_waiting(pipeline);
    else
        remove_waiting(pipeline);
    if (!asleep) kw_order_queue_retry_now(pipeline);
}

/* ---- Scheduling passes */

KW_NOINLINE void kw_order_queue_schedule_pass(struct kw_pipeline *pipeline) {
    stop_awaiting_txn(pipeline);
    pipeline->order.needs_pass = true;
    kw_pipeline_wake(pipeline);
}

void kw_order_queue_retry_now(struct kw_pipeline *pipeline) {
    for (struct kw_request *req = pipeline->order.head; req; req = req->order.next) {
        if (req->state == KW_REQ_PARKED) req->order.retry_us = 0;
    }
    kw_order_queue_schedule_pass(pipeline);
}

void kw_order_queue_retry_all(struct kw_worker *worker) {
    for (uint32_t at = 0; at < worker->order.waiting_count; at++) kw_order_queue_retry_now(worker->order.waiting[at]);
}

void kw_order_queue_close_fast_path(struct kw_pipeline *pipeline) {
    pipeline->order.route_seq = pipeline->worker->routes.seq - 1;
}

/* ---- Entering and leaving the queue */

static KW_NOINLINE void count_multikey(struct kw_pipeline *pipeline, struct kw_request *req, int delta) {
    req->order.is_multikey = delta > 0;
    pipeline->order.multikey += (uint32_t)delta;
    if (req->plan.slot < 0) return;
    struct kw_order_multikey *in_slot = &pipeline->worker->order.multikey[req->plan.slot];
    in_slot->all += (uint32_t)delta;
    if (!kw_request_is_read(req)) in_slot->writes += (uint32_t)delta;
}

void kw_order_queue_mark_multikey(struct kw_request *req) {
    if (!req->order.is_multikey) count_multikey(req->pipeline, req, 1);
}

KW_INLINE void kw_order_queue_append(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_order_queue *queue = &pipeline->order;
    if (KW_UNLIKELY(req->plan.flags & KW_REQF_MULTIKEY)) count_multikey(pipeline, req, 1);
    if (kw_request_is_write(req)) {
        req->order.write_kind = (uint8_t)kw_order_push_classify(req);
        queue->writes++;
        queue->writes_by_kind[req->order.write_kind]++;
    }
    queue->has_relaxed = !kw_order_strict_applies(req) || (queue->has_relaxed && queue->tail);
    req->order.prev = queue->tail;
    req->order.next = NULL;
    if (queue->tail)
        queue->tail->order.next = req;
    else
        queue->head = req;
    queue->tail = req;
}

static void count_unparked(struct kw_pipeline *pipeline) {
    KW_ASSERT(pipeline->order.parked > 0);
    if (--pipeline->order.parked == 0) remove_waiting(pipeline);
}

static KW_NOINLINE void remove_parked(struct kw_pipeline *pipeline) {
    count_unparked(pipeline);
    stop_awaiting_txn(pipeline);
}

/* The numbers wrap, so this compares their distances from the latest one. */
static KW_INLINE bool is_newer(const struct kw_pipeline *pipeline, uint32_t arrival, uint32_t other) {
    uint32_t latest = pipeline->worker->order.arrivals;
    return latest - arrival < latest - other;
}

static KW_INLINE void note_overtaker(struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (is_newer(pipeline, req->order.arrival, pipeline->order.last_overtaker))
        pipeline->order.last_overtaker = req->order.arrival;
}

void kw_order_queue_note_unchecked(const struct kw_request *req) {
    if (req->order.prev) note_overtaker(req->pipeline, req);
}

bool kw_order_queue_is_overtaken(const struct kw_request *req) {
    return is_newer(req->pipeline, req->pipeline->order.last_overtaker, req->order.arrival);
}

KW_INLINE void kw_order_queue_remove(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (!pipeline) return;
    struct kw_order_queue *queue = &pipeline->order;
    struct kw_order_entry *entry = &req->order;
    if (KW_UNLIKELY(entry->is_timed)) kw_order_timed_read_note_failure(req);
    if (KW_UNLIKELY(req->state == KW_REQ_PARKED)) remove_parked(pipeline);
    if (entry->prev) {
        entry->prev->order.next = entry->next;
        if (req->state != KW_REQ_REPLICATING) note_overtaker(pipeline, req);
    } else {
        queue->head = entry->next;
    }
    if (entry->next)
        entry->next->order.prev = entry->prev;
    else
        queue->tail = entry->prev;
    entry->prev = entry->next = NULL;
    if (KW_UNLIKELY(entry->is_multikey)) count_multikey(pipeline, req, -1);
    if (kw_request_is_write(req)) {
        queue->writes--;
        queue->writes_by_kind[entry->write_kind]--;
        kw_written_add_request(&pipeline->written, req);
    }
    if (KW_UNLIKELY(queue->parked > 0)) kw_order_queue_schedule_pass(pipeline);
}

void kw_order_queue_drop(struct kw_pipeline *pipeline) {
    struct kw_order_queue *queue = &pipeline->order;
    remove_waiting(pipeline);
    for (struct kw_request *req = queue->head; req && queue->multikey > 0; req = req->order.next) {
        if (req->order.is_multikey) count_multikey(pipeline, req, -1);
    }
    queue->head = queue->tail = NULL;
    queue->parked = queue->multikey = queue->writes = 0;
    memset(queue->writes_by_kind, 0, sizeof(queue->writes_by_kind));
}

/* ---- Parking */

void kw_order_queue_park(struct kw_request *req, uint64_t delay_us) {
    KW_ASSERT(!(req->plan.flags & KW_REQF_INTERNAL));
    struct kw_pipeline *pipeline = req->pipeline;
    struct kw_order_queue *queue = &pipeline->order;
    stop_awaiting_txn(pipeline);
    if (queue->parked == 0) queue->has_retries = false;
    bool is_unsent = req->state == KW_REQ_NEW || req->state == KW_REQ_BATCHED || req->state == KW_REQ_ANSWERED;
    if (!is_unsent || req->reply.bytes > 0) queue->has_retries = true;
    if (req->order.is_stale) req->order.is_stale = req->order.is_timed = false;
    kw_request_set_state(req, KW_REQ_PARKED);
    req->attempt.link = NULL;
    req->attempt.has_run = req->attempt.is_bundled = false;
    req->order.retry_us = delay_us ? kw_worker_now_us(pipeline->worker) + delay_us : 0;
    queue->parked++;
    add_waiting(pipeline);
    kw_order_queue_schedule_pass(pipeline);
}

KW_INLINE void kw_order_queue_unpark_to(struct kw_request *req, enum kw_request_state state) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    count_unparked(req->pipeline);
    kw_order_deadline_restart_clock(req); /* for the member of a bundle, which the pass has not reached */
    kw_request_set_state(req, state);
}

void kw_order_queue_unpark(struct kw_request *req) {
    kw_order_queue_unpark_to(req, KW_REQ_INFLIGHT);
}

/* ---- Changes of the key families */

void kw_order_queue_mark_outdated(struct kw_pipeline *pipeline) {
    if (!pipeline->queue_head) return;
    for (struct kw_request *req = pipeline->queue_head; req; req = req->queue_next) req->replay.is_outdated = true;
    for (struct kw_request *req = pipeline->order.head; req; req = req->order.next) req->replay.is_outdated = true;
    pipeline->has_outdated = pipeline->order.awaits_all = true;
    kw_order_queue_schedule_pass(pipeline);
}

void kw_order_queue_withdraw(struct kw_request *req) {
    if (req->state == KW_REQ_PARKED) {
        kw_order_queue_remove(req);
        kw_request_set_state(req, KW_REQ_NEW);
    }
    req->replay.is_withdrawn = true;
    req->order.awaits_store = false; /* it is replayed after all earlier requests */
    req->order.needs_locks = false;  /* like the new parts of its command */
    kw_pipeline_wake(req->pipeline);
}

void kw_order_queue_resume(struct kw_request *req) {
    KW_ASSERT(req->replay.is_withdrawn);
    req->replay.is_withdrawn = false;
    if (!req->attempt.is_streamed) req->replay.is_outdated = false; /* an upload is mapped later */
    kw_order_queue_append(req->pipeline, req);
    kw_order_queue_park(req, 0);
}
