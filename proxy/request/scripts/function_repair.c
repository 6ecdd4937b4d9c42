/*
 * Runs FUNCTION LIST on all shards, copies the libraries of the longest list to the affected node, and retries the
 * calls. The lists omit the code, because that of Keyway's own libraries differs between healthy shards.
 *
 * A function can return the same error text itself, so a call fails as soon as the node's own list shows its function.
 * If a link is lost during the check, the remaining calls are retried after WAIT_US and the check restarts.
 */
#include "proxy/request/scripts/function_repair.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/str.h"
#include "lua/client_scripts/functions.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/upstream/link_internal.h"

enum {
    WAIT_US = KW_ORDER_REPAIR_US,
    CHECK_TTL_US = 1000 * 1000, /* how long the result of a check is trusted */
};

static const char missing[] = "-ERR Function not found";

/* Returns the node being checked. If its table row was reused, the new node harmlessly gets the libraries. */
static struct kw_node *checked_node(const struct kw_worker *worker, const struct kw_request *req) {
    return req->internal.number < worker->routes.node_table_size ? worker->routes.node_table[req->internal.number]
                                                                 : NULL;
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Sends FUNCTION LIST, DUMP or RESTORE for the check of `subject`. `dump` is NULL except for the last. */
static void send_command(struct kw_node *to, struct kw_node *subject, const char *action, const struct kw_arg *dump) {
    static const struct kw_reply_handler handler = {.reply = on_reply, .keeps_reply = true};
    struct kw_link *link = kw_link_pool_pick(to, KW_LINK_ADMIN, 0);
    if (!link) return;
    int err = dump ? kw_internal_request_send(link, &handler, "FUNCTION %s %.*s REPLACE", action, KW_ARG(*dump))
                   : kw_internal_request_send(link, &handler, "FUNCTION %s", action);
    if (err) return;
    link->tail->internal.number = subject->index;
    subject->functions.pending++;
}

static bool is_checking(const struct kw_node *node) {
    return node->functions.pending && kw_worker_now_us(node->worker) - node->functions.started_us < WAIT_US;
}

static void start_check(struct kw_node *node) {
    KW_ASSERT(!is_checking(node));
    kw_functions_free(node->functions.list);
    node->functions = (struct kw_node_functions){.started_us = kw_worker_now_us(node->worker)};
    for (struct kw_node *at = node->worker->nodes; at; at = at->next) {
        if (at == node || (at->serves_slots && !kw_node_is_avoided(at))) send_command(at, node, "LIST", NULL);
    }
}

static bool was_just_checked(const struct kw_node *node) {
    return node->functions.checked_us && kw_worker_now_us(node->worker) - node->functions.checked_us < CHECK_TTL_US;
}

/* ---- Parked calls */

static bool waits_for(const struct kw_request *req, const struct kw_node *node) {
    char text[sizeof(missing) - 1];
    return req->state == KW_REQ_PARKED && req->plan.flags & KW_REQF_SCRIPT && req->plan.slot >= 0 &&
           kw_worker_owner(node->worker, (unsigned)req->plan.slot) == node &&
           kw_outq_peek(&req->reply, text, sizeof(text)) == sizeof(text) && memcmp(text, missing, sizeof(text)) == 0;
}

/* Returns true if the node has the call's function, which has therefore run. */
static bool is_listed(const struct kw_request *req, const struct kw_node *node) {
    struct kw_arg name = kw_request_arg(req, 1);
    return kw_functions_has(node->functions.list, &name);
}

/* The client gets the error that it would get from a single server. */
static void fail_call(struct kw_request *req) {
    req->delivery.is_own_error = true;
    kw_order_retry_give_up(req);
}

static void fail_listed_calls(struct kw_node *node) {
    struct kw_worker *worker = node->worker;
    for (uint32_t at = 0; at < worker->order.waiting_count; at++) {
        struct kw_pipeline *pipeline = worker->order.waiting[at];
        bool has_failed = false;
        for (struct kw_request *req = pipeline->order.head; req; req = req->order.next) {
            if (!waits_for(req, node) || !is_listed(req, node)) continue;
            fail_call(req);
            has_failed = true;
        }
        if (has_failed) kw_order_queue_retry_now(pipeline);
    }
}

/* Retries the parked calls, or lets them fail if nothing was restored. */
static void finish_check(struct kw_node *node) {
    KW_ASSERT(node->functions.pending == 0);
    struct kw_worker *worker = node->worker;
    bool restored = node->functions.restored;
    node->functions.checked_us = kw_worker_now_us(worker);
    node->functions.complete = node->functions.list_bytes > 0;
    kw_functions_free(node->functions.list);
    node->functions.list = NULL;
    if (restored) {
        kw_log(KW_LOG_NOTICE, "Copied missing function libraries to node %s from another shard.", node->addr);
    }
    for (uint32_t at = 0; at < worker->order.waiting_count; at++) {
        struct kw_pipeline *pipeline = worker->order.waiting[at];
        for (struct kw_request *req = pipeline->order.head; req; req = req->order.next) {
            if (!restored && waits_for(req, node)) fail_call(req); /* no shard has the function */
        }
        kw_order_queue_retry_now(pipeline);
    }
}

/* Continues without the replies that are still missing. */
static void compare_lists(struct kw_node *node) {
    struct kw_node_functions *functions = &node->functions;
    functions->pending = 0;
    functions->started_us = kw_worker_now_us(node->worker);
    bool lacks_functions = functions->list_bytes && functions->source_bytes > functions->list_bytes;
    struct kw_node *source = lacks_functions ? node->worker->routes.node_table[functions->source_index] : NULL;
    if (source) send_command(source, node, "DUMP", NULL);
    functions->source_bytes = 0;
    if (functions->pending == 0) finish_check(node);
}

bool kw_function_repair_start(struct kw_link *link, struct kw_request *req) {
    struct kw_node *node = link->node;
    bool calls_function = req->plan.flags & KW_REQF_SCRIPT && !req->plan.skipped_replies && req->plan.slot >= 0 &&
                          !(req->plan.cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST));
    if (!calls_function || !node || !node->serves_slots) return false;
    if (!is_checking(node)) {
        if (was_just_checked(node)) return false;
        start_check(node);
        if (!node->functions.pending) return false;
    }
    if (is_listed(req, node)) return false;
    kw_order_retry_resend(req, KW_RETRY_REPAIRING);
    return true;
}

bool kw_function_repair_is_ready(struct kw_node *node) {
    if (node->functions.complete || was_just_checked(node)) return true;
    if (is_checking(node)) return false;
    if (node->functions.pending && node->functions.list_bytes)
        compare_lists(node); /* another shard has not replied */
    else
        start_check(node);
    return !node->functions.pending;
}

/* ---- Replies */

static void restore_dump(struct kw_node *node, struct kw_request *req) {
    size_t bytes = req->reply.bytes;
    char *reply = kw_request_copy_reply(req);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, bytes);
    struct kw_arg dump = kw_resp_take_string(&reader);
    send_command(node, node, "RESTORE", &dump);
    kw_free(reply);
}

static void take_own_list(struct kw_node *node, struct kw_request *req) {
    struct kw_node_functions *functions = &node->functions;
    functions->list_bytes = req->reply.bytes;
    char *reply = kw_request_copy_reply(req);
    kw_functions_free(functions->list);
    functions->list = kw_functions_new(reply, functions->list_bytes);
    kw_free(reply);
    fail_listed_calls(node);
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len KW_UNUSED) {
    struct kw_node *node = checked_node(link->worker, req);
    if (!node || node->functions.pending == 0) return;
    struct kw_node_functions *functions = &node->functions;
    size_t bytes = req->reply.bytes;
    functions->pending--;
    if (text[0] == '+') {
        functions->restored = true;
    } else if (text[0] == '$') {
        restore_dump(node, req);
    } else if (text[0] == '*' && link->node == node) {
        take_own_list(node, req);
    } else if (text[0] == '*' && link->node && bytes > functions->source_bytes) {
        functions->source_bytes = bytes;
        functions->source_index = link->node->index;
    }
    if (functions->pending == 0) compare_lists(node);
}
