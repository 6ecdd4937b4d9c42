/* Counts retries, and finds the rejected requests that a reply has overtaken. */
#include "proxy/order/retry.h"

#include "lua/client_scripts/script.h"
#include "proxy/core/pipeline.h"
#include "proxy/order/key_set.h"
#include "proxy/order/outcome.h"
#include "proxy/order/queue.h"
#include "proxy/order/strict.h"

void kw_order_retry_count(struct kw_request *req) {
    if (req->order.retries < UINT8_MAX) req->order.retries++;
}

/* The part of a broadcast keeps its node. */
void kw_order_retry_route_again(struct kw_request *req) {
    if (req->plan.flags & KW_REQF_ANY_SLOT) return;
    req->attempt.target = NULL;
    req->attempt.asking = false;
}

void kw_order_retry_after_loss(struct kw_request *req, bool was_sent) {
    if (was_sent) req->order.is_in_doubt = true;
    req->order.has_awaited_node = true;
    kw_order_retry_route_again(req);
    kw_order_retry_count(req);
    kw_order_queue_park(req, 0);
}

/* ---- Requests that a feature has returned */

enum { MAX_REPAIRS = 8 };

static const struct {
    bool counts;       /* as a retry, which keeps it away from replicas and bundles */
    bool routes_again; /* it forgets the node of its last redirect */
    unsigned delay_us;
} causes[KW_RETRY_CAUSES] = {
    [KW_RETRY_REPAIRED] = {.counts = true},
    [KW_RETRY_ELSEWHERE] = {.routes_again = true},
    [KW_RETRY_INTERRUPTED] = {.delay_us = 50 * 1000},
};

void kw_order_retry_resend(struct kw_request *req, enum kw_order_retry_cause cause) {
    bool may_resend = kw_order_outcome_judge(req, KW_OUTCOME_RETURNED) == KW_VERDICT_RESEND;
    if (causes[cause].counts) kw_order_retry_count(req);
    if (causes[cause].routes_again) kw_order_retry_route_again(req);
    kw_order_queue_park(req, causes[cause].delay_us);
    if (may_resend) return;
    kw_request_reply_error(req->pipeline->worker, req, "TRYAGAIN The command did not run, and cannot be sent again.");
    kw_order_retry_give_up(req);
}

bool kw_order_retry_may_repair(const struct kw_request *req) {
    return req->order.retries < MAX_REPAIRS;
}

/* A script could stall the next node too. */
bool kw_order_retry_may_change_node(const struct kw_request *req) {
    if (!req->pipeline || req->delivery.has_started || req->attempt.target) return false;
    if (req->plan.slot >= 0 || req->plan.skipped_replies) return false;
    if (req->plan.flags & (KW_REQF_RUNS_SCRIPTS | KW_REQF_EXCLUSIVE | KW_REQF_PUBLISH)) return false;
    return kw_request_is_read(req);
}

/* An ASK has named a migration's target, which has since been replaced. Only the source can name the successor. */
void kw_order_retry_note_replaced_target(struct kw_request *req) {
    if (req->order.retries > 0) kw_order_retry_route_again(req);
}

void kw_order_retry_delegate(struct kw_request *req) {
    kw_order_queue_park(req, 0);
}

void kw_order_retry_deactivate(struct kw_request *req) {
    kw_order_queue_park(req, 0);
    kw_order_queue_remove(req);
    kw_request_set_state(req, KW_REQ_NEW);
}

void kw_order_retry_plan_again(struct kw_request *req) {
    req->pipeline->has_outdated = req->pipeline->order.awaits_all = true;
    kw_order_queue_withdraw(req);
}

void kw_order_retry_give_up(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_PARKED && req->reply.bytes > 0);
    req->order.must_fail = req->pipeline->order.has_retries = true;
}

void kw_order_retry_forget_rejection(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_NEW);
    req->order.was_rejected = req->order.is_follower = false;
}

/* ---- Overtaken requests */

static bool may_be_overtaken(const struct kw_request *req, const struct kw_request *done) {
    bool was_rejected = req->state == KW_REQ_PARKED && req->reply.bytes > 0;
    if (!was_rejected || req->order.must_fail || req->plan.slot != done->plan.slot) return false;
    if (req->parent && req->parent == done->parent) return false; /* the same command on another shard */
    return kw_order_strict_applies(done) || !kw_request_is_read(req) || !kw_request_is_read(done);
}

/*
 * A node has evicted a script that writes a job, and has run the next command, which queues that job. Reloading the
 * script would reverse the two. The client gets NOSCRIPT instead, as it would from a single server after an eviction.
 */
static bool awaits_evicted_script(const struct kw_request *req) {
    if (!req->plan.script || req->plan.script->is_function) return false;
    return !(req->plan.flags & KW_REQF_WRAPPED_SCRIPT) && kw_request_has_error(req, "NOSCRIPT");
}

static void fail_overtaken(struct kw_request *req) {
    req->order.must_fail = true;
    if (!kw_request_has_error(req, "TRYAGAIN")) return; /* any other error does not blame a timeout */
    kw_request_reply_error(req->pipeline->worker, req,
                           "TRYAGAIN Slot %d was migrating or locked, and a later command of this pipeline has "
                           "already run on the same key. The command did not run.",
                           req->plan.slot);
}

static void find_overtaken(const struct kw_request *done) {
    struct kw_request *req = done->order.prev;
    while (req && !may_be_overtaken(req, done)) req = req->order.prev;
    if (!req) return;
    struct kw_order_key_set keys;
    kw_order_key_set_init(&keys, done);
    for (; req; req = req->order.prev) {
        if (!may_be_overtaken(req, done)) continue;
        bool ignores_keys = kw_order_strict_applies(done) || awaits_evicted_script(req);
        if (ignores_keys || kw_order_key_set_overlaps(&keys, req)) fail_overtaken(req);
    }
    kw_order_key_set_deinit(&keys);
}

static KW_NOINLINE void note_reply_while_parked(const struct kw_request *req) {
    struct kw_order_queue *queue = &req->pipeline->order;
    if (req->order.was_rejected && queue->retry_window < UINT8_MAX) queue->retry_window++;
    if (req->reply_type != '-' && queue->has_retries && !req->order.is_timed) find_overtaken(req);
}

KW_INLINE void kw_order_retry_note_reply(struct kw_request *req) {
    if (KW_UNLIKELY(req->pipeline && req->pipeline->order.parked > 0)) note_reply_while_parked(req);
}
