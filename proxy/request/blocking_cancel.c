/*
 * Cancels a blocked command with CLIENT UNBLOCK on a shared link. The command's own reply then shows whether it popped
 * an element; closing its link could lose that reply. CLIENT UNBLOCK may overtake the command, or the connection's ID
 * may still be unknown, so it is repeated until the reply arrives. If the private link fails first, a popped element is
 * lost. The worker does not exit until all abandoned requests are resolved.
 */
#include "proxy/request/blocking_cancel.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command_writer.h"
#include "base/resp/value_reader.h"
#include "base/str.h"
#include "cluster/keyspace/numbered_databases.h"
#include "cluster/slot.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/undelivered_pops.h"
#include "proxy/upstream/upstream.h"

enum { UNRESPONSIVE_US = 500 * 1000 };

static bool pops_elements(const struct kw_request *req) {
    return req->cmd && req->cmd->serving->popped != KW_POPPED_NOTHING;
}

/* Returns true if the node has not replied recently, so more commands would only pile up. */
static bool is_unresponsive(const struct kw_link *link) {
    return link->head && kw_worker_now_us(link->worker) - link->head->sent_us > UNRESPONSIVE_US;
}

void kw_unblock(struct kw_link *link, bool error) {
    struct kw_link *shared = link->node_client_id ? kw_link_pick(link->node, KW_LINK_ADMIN, 0) : NULL;
    if (!shared || is_unresponsive(shared)) return;
    kw_link_send_command(shared, NULL, "CLIENT UNBLOCK %llu %s", (unsigned long long)link->node_client_id,
                         error ? "ERROR" : "TIMEOUT");
}

static bool unblock(const struct kw_request *req) {
    if (!req || req->state != KW_REQ_INFLIGHT || !req->link) return false;
    kw_unblock(req->link, true);
    return true;
}

void kw_interrupt(struct kw_request *req) {
    req->unblock.by_restart |= unblock(req);
}

bool kw_unblock_all(const struct kw_request *req) {
    if (!req->group) return unblock(req);
    bool any = false;
    for (uint32_t i = 0; i < req->group->part_count; i++) any |= unblock(req->group->parts[i]);
    return any;
}

bool kw_abandoned_can_requeue(const struct kw_request *req) {
    return pops_elements(req) && !req->parent;
}

/* The rest of such a reply cannot be parsed without its start. */
static bool has_partial_reply(const struct kw_request *req) {
    return req->reply_type && !req->skip;
}

bool kw_abandoned_adopt(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT && req->link == link);
    if (!pops_elements(req) || link->state != KW_LINK_READY || req->parent) return false;
    if (!has_partial_reply(req)) {
        kw_outq_clear(&req->reply, link->worker->pool);
    } else if (!req->pipeline || !kw_pipeline_client.reclaim_reply(req)) {
        return false;
    }
    req->pipeline = NULL;
    req->flags |= KW_REQF_ABANDONED;
    link->worker->abandoned++;
    /* The command may have blocked for hours. Its reply timeout starts now. */
    req->sent_us = kw_worker_now_us(link->worker);
    kw_unblock(link, false);
    return true;
}

bool kw_abandoned_replace(struct kw_link *link, struct kw_request *placeholder, const struct kw_request *req) {
    KW_ASSERT(!placeholder->pipeline && !placeholder->frame.chunk);
    if (!pops_elements(req) || req->parent || !req->frame.chunk || req->frame.rest.bytes) return false;
    if (has_partial_reply(req)) return false;
    placeholder->cmd = req->cmd;
    placeholder->slot = req->slot;
    placeholder->frame = req->frame;
    kw_chunk_ref(placeholder->frame.chunk);
    placeholder->flags |= KW_REQF_ABANDONED;
    placeholder->sent_us = kw_worker_now_us(link->worker);
    link->worker->abandoned++;
    return true;
}

/* Returns an owned array of the reply's strings and numbers, flattened, with its length in *count. */
static struct kw_arg *scalars(const char *text, size_t len, size_t *count) {
    struct kw_arg *found = NULL;
    struct kw_resp_cursor cursor = {text, text + len};
    struct kw_resp_item item;
    while (kw_resp_next(&cursor, &item)) {
        if (item.type == '*') continue;
        if (item.null || !strchr("$,:", item.type)) break;
        found = kw_realloc(found, (*count + 1) * sizeof(*found));
        found[(*count)++] = item.at;
    }
    return found;
}

/* Returns true if BLMPOP pops from the right. */
static bool from_right(const struct kw_request *req) {
    struct kw_arg *argv;
    long long keys, argc = (long long)kw_request_args(req, &argv);
    bool right =
        argc > 3 && kw_arg_int(&argv[2], &keys) && keys > 0 && keys < argc - 3 && kw_arg_is(&argv[keys + 3], "right");
    kw_free(argv);
    return right;
}

/* Returns the command that undoes the pop. */
static const char *inverse_command(const struct kw_request *req) {
    switch (req->cmd->serving->popped) {
    case KW_POPPED_HEAD: return "LPUSH";
    case KW_POPPED_TAIL: return "RPUSH";
    case KW_POPPED_ELEMENTS: return from_right(req) ? "RPUSH" : "LPUSH";
    default: return "ZADD";
    }
}

/* `values` is the flattened reply, starting with the key. */
static void requeue_elements(struct kw_worker *worker, const struct kw_request *req, const struct kw_arg *values,
                             size_t count) {
    enum kw_popped taken = req->cmd->serving->popped;
    struct kw_str text = {0};
    kw_resp_command_start(&text, count - 1, "%s %.*s", inverse_command(req), KW_ARG(values[0]));
    for (size_t i = 1; i < count; i++) {
        size_t from = i;
        if (taken == KW_POPPED_ELEMENTS) from = count - i;            /* reverse the pop order */
        if (taken == KW_POPPED_MEMBERS) from = i % 2 ? i + 1 : i - 1; /* score first */
        kw_str_resp_bulk(&text, values[from].data, values[from].len);
    }
    kw_requeue_add(worker, (int)kw_slot_of_key(values[0].data, values[0].len), &values[0], &text);
}

void kw_abandoned_lost(struct kw_link *link, const struct kw_request *req, const char *why) {
    static struct kw_log_limit limit;
    KW_ASSERT(req->flags & KW_REQF_ABANDONED && link->worker->abandoned > 0);
    link->worker->abandoned--;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "Lost the connection to node %s (%s) while canceling %s for a disconnected client. An element may "
                   "have been lost.",
                   link->node->addr, why, req->cmd->name);
}

void kw_abandoned_on_reply(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->flags & KW_REQF_ABANDONED && link->worker->abandoned > 0);
    link->worker->abandoned--;
    kw_abandoned_requeue(link->worker, req, 0);
}

void kw_abandoned_requeue(struct kw_worker *worker, const struct kw_request *req, unsigned ns) {
    KW_ASSERT(pops_elements(req));
    struct kw_str key = {0};
    size_t count = 0;
    char *text = kw_request_copy_reply(req);
    struct kw_arg *values = scalars(text, req->reply.bytes, &count);
    bool pairs = req->cmd->serving->popped == KW_POPPED_MEMBERS;
    if (count > 1 && (!pairs || count % 2 == 1)) {
        kw_namespace_append_stored(kw_namespace_get(ns), &values[0], &key);
        if (key.len) values[0] = (struct kw_arg){key.data, key.len};
        requeue_elements(worker, req, values, count);
    }
    kw_str_deinit(&key);
    kw_free(values);
    kw_free(text);
}
