/*
 * A parked request keeps the error that its client gets if it cannot be resent in time or in order. That is never a
 * redirect, which a standalone client could not follow.
 */
#include "proxy/order/redirect.h"

#include "base/module_version.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"

enum { SHORT_DELAY_MS = 5, IMMEDIATE_RETRIES = 4, SLOW_FACTOR = 4 };

/*
 * From Redis 7.0 and Valkey 8 (cluster_cmd.c, server.c). Scripts can return any text, so each of these errors also
 * belongs in `rejections` in lua/client_scripts/script_facts.c.
 */
static const struct {
    const char *prefix;
    enum kw_order_redirect_kind kind;
    unsigned delay_ms;
} rejections[] = {
    {"-MOVED ", KW_REDIRECT_MOVED, 0},
    {"-ASK ", KW_REDIRECT_ASK, 0},
    {"-TRYAGAIN Multiple keys request during rehashing of slot", KW_REDIRECT_SPLIT, 5},
    {"-TRYAGAIN Slot is being trimmed", KW_REDIRECT_UNAVAILABLE, 20}, /* it is still deleting the slot's old keys */
    {"-CLUSTERDOWN The cluster is down", KW_REDIRECT_UNAVAILABLE, 20},
    {"-CLUSTERDOWN Hash slot not served", KW_REDIRECT_UNAVAILABLE, 20},
    {"-LOADING Redis is loading the dataset in memory", KW_REDIRECT_UNAVAILABLE, 20},
    {"-LOADING Valkey is loading the dataset in memory", KW_REDIRECT_UNAVAILABLE, 20},
    {"-LOADING " KW_NO_LEASE, KW_REDIRECT_UNAVAILABLE, 20},
    {"-MASTERDOWN Link with MASTER is down", KW_REDIRECT_UNAVAILABLE, 20},
    {"-READONLY You can't write against a read only replica", KW_REDIRECT_UNAVAILABLE, 10},
    {"-ERR WAIT cannot be used with replica instances", KW_REDIRECT_UNAVAILABLE, 10},
    {"-UNBLOCKED force unblock from blocking operation, instance state changed", KW_REDIRECT_UNAVAILABLE, 5},
    {"-BUSY ", KW_REDIRECT_BUSY, 5}, /* upstream/node_busy.h limits the retries */
};

bool kw_order_redirect_parse(const char *text, size_t len, struct kw_order_redirect *redirect) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        if (!kw_starts_with(text, len, rejections[i].prefix)) continue;
        *redirect = (struct kw_order_redirect){.kind = rejections[i].kind, .delay_ms = rejections[i].delay_ms};
        return true;
    }
    return false;
}

static void keep_migration_error(struct kw_request *req) {
    req->attempt.has_queue_error = false;
    kw_request_reply_error(req->pipeline->worker, req, KW_STILL_MIGRATING, req->plan.slot);
}

void kw_order_redirect_keep_error(struct kw_request *req, const char *text, size_t len) {
    if (kw_resp_is_error(text, len, "MOVED") || kw_resp_is_error(text, len, "ASK")) {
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
        req->attempt.target = redirect->ask_again ? redirect->ask_again : redirect->to;
        req->attempt.asking = !redirect->ask_again;
    }
    return true;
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
