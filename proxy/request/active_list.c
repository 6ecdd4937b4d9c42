/*
 * Keeps the list of active requests and its counters (parked, multi-key, writes) consistent. Append and remove are
 * O(1).
 */
#include "proxy/request/active_list.h"

#include "base/alloc.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/node_history.h"

/* Counts a multi-key command, which later requests for its slot may have to wait for. */
static KW_NOINLINE void count_multikey(struct kw_pipeline *pipeline, const struct kw_request *req, int delta) {
    pipeline->multikey += (uint32_t)delta;
    if (req->slot < 0) return;
    struct kw_slot_use *use = &pipeline->worker->dispatch.multikey[req->slot];
    use->all += (uint32_t)delta;
    if (!(req->flags & KW_REQF_READONLY)) use->writes += (uint32_t)delta;
}

void kw_active_list_mark_multikey(struct kw_request *req) {
    if (req->flags & KW_REQF_MULTIKEY) return;
    req->flags |= KW_REQF_MULTIKEY;
    count_multikey(req->pipeline, req, 1);
}

KW_INLINE void kw_active_list_append(struct kw_pipeline *pipeline, struct kw_request *req) {
    if (KW_UNLIKELY(req->flags & KW_REQF_MULTIKEY)) count_multikey(pipeline, req, 1);
    if (kw_request_is_write(req)) pipeline->writes++;
    req->active_prev = pipeline->active_tail;
    req->active_next = NULL;
    if (pipeline->active_tail) {
        pipeline->active_tail->active_next = req;
    } else {
        pipeline->active_head = req;
    }
    pipeline->active_tail = req;
}

static KW_NOINLINE void set_waiting(struct kw_pipeline *pipeline, bool on) {
    struct kw_worker *worker = pipeline->worker;
    if ((pipeline->waiting_index > 0) == on) return;
    if (on) {
        if (worker->dispatch.waiting_count == worker->dispatch.waiting_cap) {
            worker->dispatch.waiting_cap = worker->dispatch.waiting_cap ? worker->dispatch.waiting_cap * 2 : 16;
            worker->dispatch.waiting =
                kw_realloc(worker->dispatch.waiting, worker->dispatch.waiting_cap * sizeof(*worker->dispatch.waiting));
        }
        worker->dispatch.waiting[worker->dispatch.waiting_count++] = pipeline;
        pipeline->waiting_index = worker->dispatch.waiting_count;
        worker->dispatch.retry_wanted = true;
        return;
    }
    KW_ASSERT(worker->dispatch.waiting[pipeline->waiting_index - 1] == pipeline);
    /* Swap-remove, so callers must iterate over the array backward. */
    struct kw_pipeline *last = worker->dispatch.waiting[--worker->dispatch.waiting_count];
    worker->dispatch.waiting[pipeline->waiting_index - 1] = last;
    last->waiting_index = pipeline->waiting_index;
    pipeline->waiting_index = 0;
}

void kw_active_list_await_txn(struct kw_pipeline *pipeline) {
    if (pipeline->active_head->is_txn) set_waiting(pipeline, false);
}

/* Undoes that, if it applies. The time behind a transaction does not count toward a request's timeout. */
static KW_NOINLINE void stop_awaiting_txn(struct kw_pipeline *pipeline) {
    if (pipeline->parked == 0 || pipeline->waiting_index > 0) return;
    if (!pipeline->active_head || !pipeline->active_head->is_txn) return;
    for (struct kw_request *req = pipeline->active_head; req; req = req->active_next) {
        bool is_held = req->state == KW_REQ_PARKED && !req->is_txn && !req->sent_us;
        if (is_held) req->start_us = kw_worker_now_us(pipeline->worker);
    }
    set_waiting(pipeline, true);
}

/* Schedules a pass for the end of this loop iteration. */
static void request_pass(struct kw_pipeline *pipeline) {
    stop_awaiting_txn(pipeline);
    pipeline->needs_pass = true;
    kw_pipeline_wake(pipeline);
}

KW_NOINLINE void kw_active_list_note_write(struct kw_written *written, int slot) {
    unsigned at = 0;
    while (at < written->count && written->slots[at] != slot) at++;
    if (slot < 0 || at == KW_WRITTEN_SLOTS) {
        written->unlisted = true;
        written->unlisted_unconfirmed |= slot < 0 || written->unconfirmed == UINT16_MAX;
        if (written->unlisted_unconfirmed) return;
        at = (unsigned)__builtin_ctz(~(unsigned)written->unconfirmed); /* replace a confirmed slot */
    }
    if (at == written->count) written->count++;
    written->slots[at] = (uint16_t)slot;
    written->unconfirmed |= (uint16_t)(1U << at);
}

static KW_INLINE void finish_write(struct kw_pipeline *pipeline, const struct kw_request *req) {
    struct kw_written *written = &pipeline->written;
    pipeline->writes--;
    if (KW_LIKELY(req->slot >= 0)) {
        written->ranges |= kw_slot_range_bit((unsigned)req->slot);
        if (!written->unlisted_unconfirmed) kw_active_list_note_write(written, req->wrapped_script ? -1 : req->slot);
    } else if (req->skip_total || (req->cmd && req->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE))) {
        written->ranges = UINT64_MAX;
        kw_active_list_note_write(written, -1);
    }
}

KW_INLINE void kw_active_list_remove(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (!pipeline) return;
    if (KW_UNLIKELY(req->state == KW_REQ_PARKED)) {
        if (--pipeline->parked == 0) set_waiting(pipeline, false);
        stop_awaiting_txn(pipeline);
    }
    if (req->active_prev) {
        req->active_prev->active_next = req->active_next;
    } else {
        pipeline->active_head = req->active_next;
    }
    if (req->active_next) {
        req->active_next->active_prev = req->active_prev;
    } else {
        pipeline->active_tail = req->active_prev;
    }
    req->active_prev = req->active_next = NULL;
    if (KW_UNLIKELY(req->flags & KW_REQF_MULTIKEY)) count_multikey(pipeline, req, -1);
    if (kw_request_is_write(req)) finish_write(pipeline, req);
    if (KW_UNLIKELY(pipeline->parked > 0)) request_pass(pipeline);
}

void kw_active_list_unpark(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    KW_ASSERT(req->state == KW_REQ_PARKED && pipeline->parked > 0);
    if (--pipeline->parked == 0) set_waiting(pipeline, false);
    kw_request_set_state(req, KW_REQ_INFLIGHT);
}

void kw_active_list_park(struct kw_request *req, uint64_t delay_us) {
    KW_ASSERT(!(req->flags & KW_REQF_INTERNAL));
    struct kw_pipeline *pipeline = req->pipeline;
    stop_awaiting_txn(pipeline);
    pipeline->has_retries =
        req->state != KW_REQ_NEW || req->reply.bytes > 0 || (pipeline->has_retries && pipeline->parked > 0);
    kw_request_set_state(req, KW_REQ_PARKED);
    req->link = NULL;
    req->lua.has_run = false;
    req->retry_us = delay_us ? kw_worker_now_us(pipeline->worker) + delay_us : 0;
    pipeline->parked++;
    set_waiting(pipeline, true);
    request_pass(pipeline);
}

void kw_active_list_set_asleep(struct kw_pipeline *pipeline, bool asleep) {
    KW_ASSERT(!asleep || pipeline->parked > 0);
    set_waiting(pipeline, pipeline->parked > (asleep ? 1 : 0));
    if (!asleep) kw_active_list_retry_now(pipeline);
}

void kw_active_list_mark_outdated(struct kw_pipeline *pipeline) {
    if (!pipeline->queue_head) return;
    for (struct kw_request *req = pipeline->queue_head; req; req = req->queue_next) req->flags |= KW_REQF_OUTDATED;
    for (struct kw_request *req = pipeline->active_head; req; req = req->active_next) req->flags |= KW_REQF_OUTDATED;
    pipeline->has_outdated = pipeline->wait_idle = true;
    request_pass(pipeline);
}

void kw_active_list_withdraw(struct kw_request *req) {
    if (req->state == KW_REQ_PARKED) {
        kw_active_list_remove(req);
        kw_request_set_state(req, KW_REQ_NEW);
    }
    req->flags |= KW_REQF_WITHDRAWN;
    kw_pipeline_wake(req->pipeline);
}

bool kw_active_list_must_repeat(const struct kw_request *parent) {
    return parent->has_call && kw_command_is_listing(parent->cmd);
}

void kw_active_list_resume(struct kw_request *req) {
    KW_ASSERT(req->flags & KW_REQF_WITHDRAWN);
    req->flags &= ~(uint32_t)KW_REQF_WITHDRAWN;
    if (!(req->flags & KW_REQF_STREAMED)) req->flags &= ~(uint32_t)KW_REQF_OUTDATED; /* an upload is mapped later */
    kw_active_list_append(req->pipeline, req);
    kw_active_list_park(req, 0);
}

void kw_active_list_drop(struct kw_pipeline *pipeline) {
    set_waiting(pipeline, false);
    for (struct kw_request *req = pipeline->active_head; req && pipeline->multikey > 0; req = req->active_next) {
        if (req->flags & KW_REQF_MULTIKEY) count_multikey(pipeline, req, -1);
    }
    pipeline->parked = 0;
    pipeline->multikey = 0;
    pipeline->writes = 0;
}

void kw_active_list_retry_now(struct kw_pipeline *pipeline) {
    for (struct kw_request *req = pipeline->active_head; req; req = req->active_next) {
        if (req->state == KW_REQ_PARKED) req->retry_us = 0;
    }
    request_pass(pipeline);
}

void kw_active_list_retry_all(struct kw_worker *worker) {
    for (uint32_t at = 0; at < worker->dispatch.waiting_count; at++)
        kw_active_list_retry_now(worker->dispatch.waiting[at]);
}
