/* A batch takes three round trips, so it is used only where the ordinary path would take more. */
#include "proxy/order/batch.h"

#include <sys/param.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/bundle.h"
#include "proxy/order/deadline.h"
#include "proxy/order/locks.h"
#include "proxy/order/loss.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/order/strict.h"

enum {
    MIN_MEMBERS = 3,
    MAX_MEMBER_BYTES = 64 * 1024, /* a batch sends its commands to the replicas twice */
    DEFER_US = 10 * 1000,
    /* The retries must outlast the locks of the transactions that are already running, also on a fast network. */
    MAX_TXN_RETRIES = 8,
    FIRST_RETRY_US = 500,
    RETRY_DOUBLINGS_MAX = 5,
};

bool kw_order_batch_is_available(const struct kw_worker *worker) {
    return worker->server->may_lock && worker->links.module != KW_MODULE_ABSENT;
}

/* ---- Who joins */

/* A batch runs its commands on a link of its own choice, which has none of the client's modes. */
static KW_INLINE bool depends_on_link(const struct kw_request *req) {
    const struct kw_pipeline *pipeline = req->pipeline;
    if (KW_LIKELY(!pipeline->tracking)) return pipeline->no_touch;
    bool is_tracked_read = req->plan.flags & KW_REQF_CACHED && !(req->plan.cmd->flags & KW_CMD_WRITE);
    return pipeline->no_touch || pipeline->hides_own_writes || is_tracked_read;
}

static KW_INLINE bool can_join(const struct kw_request *req) {
    const struct kw_order_entry *entry = &req->order;
    const uint32_t flags = req->plan.flags;
    if (!req->plan.cmd || req->parent || req->fence.kind) return false;
    bool is_plain = req->plan.cmd->is_batchable && !(flags & (KW_REQF_RUNS_SCRIPTS | KW_REQF_LOCAL));
    if (!is_plain && !(flags & KW_REQF_BATCHABLE)) return false;
    if (req->state != KW_REQ_PARKED || !kw_order_strict_applies(req) || flags & KW_REQF_EXCLUSIVE) return false;
    if (entry->avoids_batches || entry->must_fail || entry->retries || entry->has_awaited_node) return false;
    if (entry->txn ? entry->txn->is_started : req->plan.slot < 0 || req->attempt.target) return false;
    return !req->is_async && kw_frame_bytes(&req->frame) <= MAX_MEMBER_BYTES && !depends_on_link(req);
}

static bool is_lookup(const struct kw_request *req) {
    return req && req->blocking.id_position;
}

/* Commands of one slot take only one round trip as a bundle, as long as they fit in one. */
static bool starts_long_run(const struct kw_request *first) {
    bool fits_bundle = true;
    unsigned count = 0;
    for (const struct kw_request *req = first; req; req = req->order.next) {
        if (!kw_order_strict_applies(req) && kw_request_is_read(req)) continue; /* it may go to a replica */
        if (kw_order_strict_is_part(req)) return true;                          /* which needs a batch anyway */
        if (!can_join(req)) return false;
        if (req != first && is_lookup(req)) return true; /* or it could miss a fast response to an earlier command */
        if (req->plan.slot != first->plan.slot || req->plan.skipped_replies) fits_bundle = false;
        if (++count > KW_BUNDLE_MAX_MEMBERS || (count >= MIN_MEMBERS && !fits_bundle)) return true;
    }
    return false;
}

/* Batches that follow each other can keep a key locked, so a request that has met a lock takes its turn among them. */
bool kw_order_batch_is_wanted(const struct kw_request *req, bool follows_member) {
    KW_ASSERT(!kw_order_strict_is_part(req));
    if (!can_join(req) || !kw_order_batch_is_available(req->pipeline->worker)) return false;
    if (follows_member || req->order.txn || req->order.needs_locks || req->order.was_rejected) return true;
    return starts_long_run(req);
}

/* Separate lookups could fall on both sides of a transaction. Without them, the XREAD resolves its IDs by itself. */
struct kw_request *kw_order_batch_last_lookup(struct kw_request *first) {
    if (KW_LIKELY(!is_lookup(first)) || !is_lookup(first->order.next)) return first;
    struct kw_request *last = first;
    bool can_all_join = can_join(first);
    while (is_lookup(last->order.next)) can_all_join &= can_join(last = last->order.next);
    if (can_all_join) return last;
    for (struct kw_request *req = first; req != last->order.next; req = req->order.next) {
        kw_request_reply_error(req->pipeline->worker, req, "TRYAGAIN The lookup was skipped.");
        kw_order_retry_give_up(req);
    }
    return first;
}

/* ---- Split commands */

/* A part has parts of its own if a change of the key families has spread its keys. */
static size_t count_parts(const struct kw_request_group *group, bool *has_lost_part) {
    size_t count = 0;
    *has_lost_part |= group->pending < group->part_count;
    for (uint32_t i = 0; i < group->part_count; i++)
        count += group->parts[i]->group ? count_parts(group->parts[i]->group, has_lost_part) : 1;
    return count;
}

bool kw_order_batch_has_lost_part(const struct kw_request *part) {
    bool has_lost_part = false;
    (void)count_parts(kw_request_root(part)->group, &has_lost_part);
    return has_lost_part;
}

struct kw_request *kw_order_batch_last_part(struct kw_request *first, bool *is_whole) {
    const struct kw_request *command = kw_request_root(first);
    struct kw_request *last = first;
    size_t parked = 0;
    for (struct kw_request *part = first; part && kw_request_root(part) == command; part = part->order.next) {
        parked += part->state == KW_REQ_PARKED && !part->order.must_fail;
        last = part;
    }
    bool has_lost_part = false;
    *is_whole = parked == count_parts(command->group, &has_lost_part);
    return last;
}

/* A read tries again without locks. */
static void delay_part(struct kw_request *part, uint64_t delay_us) {
    part->order.needs_locks = false;
    part->order.retry_us = kw_worker_now_us(part->pipeline->worker) + delay_us;
}

void kw_order_batch_defer(struct kw_request *first, struct kw_request *last) {
    for (struct kw_request *part = first; part != last->order.next; part = part->order.next) delay_part(part, DEFER_US);
}

bool kw_order_batch_retry_txn(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    if (req->order.is_retrying) return true;
    struct kw_worker *worker = req->pipeline->worker;
    if (!req->order.txn || req->order.aborts >= MAX_TXN_RETRIES) return false;
    if (kw_worker_now_us(worker) >= req->start_us + kw_request_timeout_us(worker) / 2) return false;
    req->order.aborts++;
    req->order.is_retrying = true;
    return true;
}

uint64_t kw_order_batch_retry_delay_us(const struct kw_request *req) {
    KW_ASSERT(req->order.txn && req->order.aborts > 0);
    return (uint64_t)FIRST_RETRY_US << MIN(req->order.aborts - 1, RETRY_DOUBLINGS_MAX);
}

void kw_order_batch_exclude(struct kw_request *req, bool is_locked) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    kw_order_queue_schedule_pass(req->pipeline);
    if (req->order.avoids_batches) return;
    if (!kw_order_strict_is_part(req)) {
        req->order.avoids_batches = true;
        return;
    }
    const struct kw_request *command = kw_request_root(req);
    struct kw_request *part = req;
    while (part->order.prev && kw_request_root(part->order.prev) == command) part = part->order.prev;
    for (; part && kw_request_root(part) == command; part = part->order.next) {
        part->order.avoids_batches = true;
        if (part->order.aborts < UINT8_MAX) part->order.aborts++;
        if (is_locked && part->order.lock_waits < UINT8_MAX) part->order.lock_waits++;
        delay_part(part, part->order.aborts == 1 ? 0 : kw_order_locks_backoff_us(part->order.aborts));
    }
}

void kw_order_batch_note_relaxed(struct kw_pipeline *pipeline) {
    pipeline->order.has_relaxed = true;
    kw_order_queue_retry_now(pipeline);
}

/* ---- Members */

KW_INLINE void kw_order_batch_add(struct kw_request *req, struct kw_batch *batch) {
    KW_ASSERT(!req->order.is_timed && !req->order.awaits_ask);
    kw_order_queue_unpark_to(req, KW_REQ_BATCHED);
    kw_order_queue_close_fast_path(req->pipeline);
    req->order.is_committed = req->order.avoids_batches = req->order.is_retrying = false;
    req->batch = batch;
}

KW_INLINE void kw_order_batch_note_commit(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_BATCHED);
    req->order.is_committed = true;
    const struct kw_request *next = req->order.next;
    if (next && next->state == KW_REQ_PARKED) kw_order_queue_schedule_pass(req->pipeline);
}

void kw_order_batch_return(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_BATCHED && !req->order.is_committed);
    kw_order_queue_park(req, 0);
}
