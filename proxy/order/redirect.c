/*
 * A parked request keeps the error that its client gets if it cannot be resent in time or in order. That is never a
 * redirect, which a standalone client could not follow.
 */
#include "proxy/order/redirect.h"

#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/node_error.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/order/timed_read.h"

enum { SHORT_DELAY_MS = 5, OUTAGE_DELAY_MS = 20, IMMEDIATE_RETRIES = 4, SLOW_FACTOR = 4 };

static struct kw_order_redirect redirect_for(enum kw_node_error_kind error) {
    switch (error) {
    case KW_NODE_ERROR_MOVED: return (struct kw_order_redirect){.kind = KW_REDIRECT_MOVED};
    case KW_NODE_ERROR_ASK: return (struct kw_order_redirect){.kind = KW_REDIRECT_ASK};
    case KW_NODE_ERROR_SPLIT: return (struct kw_order_redirect){.kind = KW_REDIRECT_SPLIT};
    case KW_NODE_ERROR_BUSY: /* upstream/node_busy.h limits the retries */
        return (struct kw_order_redirect){.kind = KW_REDIRECT_BUSY};
    case KW_NODE_ERROR_READONLY: /* the new primary is already serving */
    case KW_NODE_ERROR_DEMOTED: return (struct kw_order_redirect){.kind = KW_REDIRECT_UNAVAILABLE};
    default: return (struct kw_order_redirect){.kind = KW_REDIRECT_UNAVAILABLE, .delay_ms = OUTAGE_DELAY_MS};
    }
}

bool kw_order_redirect_parse(const char *text, size_t len, struct kw_order_redirect *redirect) {
    const struct kw_node_error *error = kw_node_error_find(text, len);
    if (!(error->flags & KW_NODE_ERROR_VERBATIM)) return false;
    *redirect = redirect_for(error->kind);
    return true;
}

static void keep_migration_error(struct kw_request *req) {
    req->attempt.has_queue_error = false;
    kw_request_reply_error(req->pipeline->worker, req, KW_STILL_MIGRATING, req->plan.slot);
}

void kw_order_redirect_keep_error(struct kw_request *req, const char *text, size_t len) {
    if (kw_node_error_has(text, len, KW_NODE_ERROR_REDIRECT)) {
        keep_migration_error(req);
        return;
    }
    kw_request_reply_error(req->pipeline->worker, req, "%.*s", (int)kw_resp_line_len(text, len) - 1, text + 1);
}

/* Returns true for a script that would miss the keys that have not migrated yet. */
static bool needs_entire_slot(const struct kw_request *req) {
    if (req->order.guard || req->plan.flags & KW_REQF_WRAPPED_SCRIPT) return true;
    if (!(req->plan.flags & KW_REQF_SCRIPT) || !req->plan.ns) return false;
    return kw_namespace_is_single_slot(kw_namespace_get(req->plan.ns));
}

/* ASKING applies only to the next command. So WATCH and transactions wait until the slot has migrated. */
static bool can_follow_ask(const struct kw_request *req) {
    if (req->plan.skipped_replies || req->plan.flags & KW_REQF_WATCH) return false;
    return !needs_entire_slot(req);
}

/* Returns true if the next attempt goes to a node that the redirect has revealed. */
static bool choose_node(struct kw_request *req, const struct kw_order_redirect *redirect) {
    kw_order_retry_route_again(req);
    if (redirect->kind == KW_REDIRECT_MOVED) return redirect->to != NULL;
    if (redirect->kind != KW_REDIRECT_ASK || !redirect->to || !can_follow_ask(req)) return false;
    if (!(req->plan.flags & KW_REQF_ANY_SLOT)) {
        req->attempt.target = redirect->to;
        req->attempt.asking = true;
    }
    return true;
}

void kw_order_redirect_await_ask(struct kw_request *req, struct kw_request *waiter) {
    if (req->order.awaits_ask) req->ask_waiter->internal.context = NULL;
    req->order.awaits_ask = true;
    req->ask_waiter = waiter;
    waiter->order.is_timed = req->order.is_timed;
    waiter->order.read_us = req->order.read_us;
}

void kw_order_redirect_end_ask(struct kw_request *req, bool is_confirmed) {
    KW_ASSERT(req->order.awaits_ask);
    req->order.awaits_ask = false;
    /* The key must have been missing on the source since the read's time, as well as unchanged on the target. */
    if (req->order.is_timed && !req->ask_waiter->attempt.is_current && !req->pipeline->closing)
        kw_order_timed_read_note_change(req);
    if (!req->attempt.asking || req->state != KW_REQ_PARKED || req->pipeline->closing) return;
    if (!is_confirmed) kw_order_retry_route_again(req);
    kw_order_queue_schedule_pass(req->pipeline);
}

/* A redirect is followed at once, unless it keeps recurring. */
static uint64_t delay_us(const struct kw_request *req, const struct kw_order_redirect *redirect, bool has_new_node) {
    if (has_new_node && req->order.retries < IMMEDIATE_RETRIES) return 0;
    uint64_t ms = redirect->delay_ms ? redirect->delay_ms : SHORT_DELAY_MS;
    if (req->order.retries > KW_ORDER_MANY_RETRIES) ms *= SLOW_FACTOR;
    return ms * 1000;
}

void kw_order_redirect_resend(struct kw_request *req, const struct kw_order_redirect *redirect) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    bool is_migrating = redirect->kind == KW_REDIRECT_ASK || redirect->kind == KW_REDIRECT_SPLIT;
    if (is_migrating && req->plan.slot >= 0) kw_routing_mark_open(req->pipeline->worker, (unsigned)req->plan.slot);
    if (is_migrating || redirect->kind == KW_REDIRECT_MOVED) keep_migration_error(req);
    if (req->order.guard) req->order.guard = KW_GUARD_WANTED;
    bool has_new_node = choose_node(req, redirect);
    kw_order_retry_count(req);
    kw_order_queue_park(req, delay_us(req, redirect, has_new_node));
}
