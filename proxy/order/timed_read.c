/* The timed reads are always the oldest requests in their queue, and the stale ones follow the others. */
#include "proxy/order/timed_read.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/deadline.h"
#include "proxy/order/queue.h"
#include "proxy/order/strict.h"

/* A stream, or a value of another module, can change without a keyspace event. SORT reads undeclared keys. */
static KW_INLINE bool can_be_timed(const struct kw_request *req) {
    const uint32_t excluded = KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE | KW_REQF_LOCAL | KW_REQF_RUNS_SCRIPTS;
    if ((req->plan.flags & (excluded | KW_REQF_READONLY)) != KW_REQF_READONLY) return false;
    if (req->plan.slot < 0 || req->plan.skipped_replies || req->order.needs_locks) return false;
    const struct kw_command *cmd = req->plan.cmd;
    if (req->parent && !req->parent->group->is_split) return false;
    if (!cmd || cmd->key_spec_count == 0 || cmd->flags & KW_CMD_MODULE) return false;
    if (cmd->acl_categories & (KW_ACL_STREAM | KW_ACL_DANGEROUS)) return false;
    return req->pipeline->worker->links.module != KW_MODULE_ABSENT;
}

KW_INLINE void kw_order_timed_read_try_start(struct kw_request *req, bool is_followed) {
    const struct kw_request *previous = req->order.prev;
    bool may_start = previous ? previous->order.is_timed && !previous->order.is_stale : is_followed || req->parent;
    if (!may_start || !can_be_timed(req)) return;
    req->order.is_timed = true;
    req->order.read_us = kw_worker_now_us(req->pipeline->worker);
    req->attempt.is_current = false;
    if (KW_LIKELY(!req->parent)) return;

    struct kw_request *command = kw_request_root(req);
    bool is_first_part = !previous || kw_request_root(previous) != command;
    command->group->unanswered = is_first_part ? 1 : command->group->unanswered + 1;
    if (!is_first_part) req->order.read_us = previous->order.read_us;
}

/* ---- Starting over */

static void repeat(struct kw_request *req) {
    struct kw_worker *worker = req->pipeline->worker;
    worker->stats.reads_repeated++;
    kw_request_clear_reply(worker, req);
    req->reply_type = 0;
    req->order.has_reply = false;
    kw_order_queue_park(req, 0);
    bool has_waited_for_others = kw_request_root(req) != kw_request_root(req->pipeline->order.head);
    if (has_waited_for_others && !req->order.is_in_doubt) kw_order_deadline_stop_clock(req);
}

/* Takes the times from `first` and from all reads after it. */
static void make_stale(struct kw_request *first, bool needs_locks) {
    for (struct kw_request *req = first; req && req->order.is_timed && !req->order.is_stale; req = req->order.next) {
        req->order.needs_locks = needs_locks;
        if (kw_request_has_link(req)) {
            req->order.is_stale = true;
            req->delivery.is_buffered = true; /* or a large reply would be streamed to the client */
            continue;
        }
        req->order.is_timed = false;
        if (req->state == KW_REQ_ANSWERED) repeat(req);
    }
}

static struct kw_request *first_part(struct kw_request *req) {
    const struct kw_request *command = kw_request_root(req);
    while (req->parent && req->order.prev && kw_request_root(req->order.prev) == command) req = req->order.prev;
    return req;
}

void kw_order_timed_read_note_change(struct kw_request *req) {
    KW_ASSERT(req->order.is_timed);
    if (req->order.is_stale) return;
    kw_order_strict_note_cost(req, KW_ORDER_COST_REPEATED);
    make_stale(first_part(req), true);
}

/* The later reads could keep their replies, but nothing would complete them. */
void kw_order_timed_read_note_failure(struct kw_request *req) {
    KW_ASSERT(req->order.is_timed && req->state != KW_REQ_ANSWERED);
    if (!req->order.is_stale) make_stale(first_part(req), false);
    req->order.is_timed = req->order.is_stale = false;
}

/* ---- Replies */

/* The oldest read of one slot needs no time, because it is atomic at the moment at which it has run. */
static KW_NOINLINE void note_reply_after_change(struct kw_request *req) {
    if (!req->order.prev && !req->parent && !req->order.is_stale) {
        if (req->order.next) kw_order_strict_note_cost(req, KW_ORDER_COST_REPEATED);
        make_stale(req->order.next, true);
        kw_request_set_state(req, KW_REQ_ANSWERED);
        return;
    }
    kw_order_timed_read_note_change(req);
    repeat(req);
}

KW_INLINE void kw_order_timed_read_note_reply(struct kw_request *req) {
    if (KW_UNLIKELY(!req->attempt.is_current || req->order.is_stale)) {
        note_reply_after_change(req);
        return;
    }
    kw_request_set_state(req, KW_REQ_ANSWERED);
    if (req->parent) kw_request_root(req)->group->unanswered--;
}

KW_INLINE struct kw_request *kw_order_timed_read_take_next(struct kw_pipeline *pipeline) {
    struct kw_request *req = pipeline->order.head;
    if (!req || req->state != KW_REQ_ANSWERED) return NULL;
    if (req->parent && kw_request_root(req)->group->unanswered > 0) return NULL;
    req->order.is_timed = false;
    return req;
}
