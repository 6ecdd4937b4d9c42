/*
 * See abandoned.h. CLIENT UNBLOCK goes by a shared link. The blocked command's
 * own reply, on its private link, then says for certain whether an element was
 * taken; to close that link instead might lose the reply. CLIENT UNBLOCK may
 * reach the node before the command that it is to end, or the node may not have
 * told the connection's id yet. So it is repeated until the command is
 * answered. If the private link is lost meanwhile, an element that was taken is
 * lost. The worker does not end before all abandoned requests are settled.
 */
#include "proxy/request/abandoned.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/cursor.h"
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/requeue.h"
#include "proxy/upstream/upstream.h"

enum { SILENT_US = 500 * 1000 };

/* Whether the command takes elements that may have to go back. */
static bool takes(const struct kw_request *req) {
    return req->cmd && req->cmd->serving->taken != KW_TAKEN_NOTHING;
}

/* The node has not answered for a while: more commands would only pile up. */
static bool is_silent(const struct kw_link *link) {
    return link->head && kw_worker_now_us(link->worker) - link->head->sent_us > SILENT_US;
}

void kw_unblock(struct kw_link *link, bool error) {
    struct kw_link *shared = link->node_client_id ? kw_link_pick(link->node, KW_LINK_ADMIN, 0) : NULL;
    if (!shared || is_silent(shared)) return;
    kw_link_send_command(shared, NULL, "CLIENT UNBLOCK %llu %s", (unsigned long long)link->node_client_id,
                         error ? "ERROR" : "TIMEOUT");
}

static bool unblock(const struct kw_request *req) {
    if (!req || req->state != KW_REQ_INFLIGHT || !req->link) return false;
    kw_unblock(req->link, true);
    return true;
}

bool kw_unblock_all(const struct kw_request *req) {
    if (!req->group) return unblock(req);
    bool any = false;
    for (uint32_t i = 0; i < req->group->part_count; i++) any |= unblock(req->group->parts[i]);
    return any;
}

bool kw_abandoned_takes(const struct kw_request *req) {
    return takes(req) && !req->parent;
}

bool kw_abandoned_adopt(struct kw_link *link, struct kw_request *req) {
    if (!takes(req) || !link->connected || link->login || link->closing || req->parent) return false;
    kw_outq_clear(&req->reply, link->worker->pool);
    req->pipeline = NULL;
    req->flags |= KW_REQF_ABANDONED;
    link->worker->abandoned++;
    /* The command may have blocked for hours, as it should; from here on the node owes an answer. */
    req->sent_us = kw_worker_now_us(link->worker);
    kw_unblock(link, false);
    return true;
}

bool kw_abandoned_replace(struct kw_link *link, struct kw_request *ghost, const struct kw_request *req) {
    if (!takes(req) || req->parent || !req->frame.chunk || req->frame.rest.bytes) return false;
    ghost->cmd = req->cmd;
    ghost->slot = req->slot;
    ghost->frame = req->frame;
    kw_chunk_ref(ghost->frame.chunk);
    ghost->flags |= KW_REQF_ABANDONED;
    ghost->sent_us = kw_worker_now_us(link->worker);
    link->worker->abandoned++;
    return true;
}

/* The strings and numbers of a reply, without the arrays around them. An array of *count (own). */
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

/* Whether BLMPOP takes from the right end. */
static bool from_right(const struct kw_request *req) {
    struct kw_arg *argv;
    long long keys, argc = (long long)kw_request_args(req, &argv);
    bool right =
        argc > 3 && kw_arg_int(&argv[2], &keys) && keys > 0 && keys < argc - 3 && kw_arg_is(&argv[keys + 3], "right");
    kw_free(argv);
    return right;
}

/* The command that puts the elements back. */
static const char *opposite(const struct kw_request *req) {
    switch (req->cmd->serving->taken) {
    case KW_TAKEN_HEAD: return "LPUSH";
    case KW_TAKEN_TAIL: return "RPUSH";
    case KW_TAKEN_ELEMENTS: return from_right(req) ? "RPUSH" : "LPUSH";
    default: return "ZADD";
    }
}

/* `words` are those of the reply, the key first. */
static void put_back(struct kw_worker *worker, const struct kw_request *req, const struct kw_arg *words, size_t count) {
    enum kw_taken taken = req->cmd->serving->taken;
    struct kw_str text = {0};
    kw_resp_command_start(&text, count - 1, "%s %.*s", opposite(req), KW_ARG(words[0]));
    for (size_t i = 1; i < count; i++) {
        size_t from = i;
        if (taken == KW_TAKEN_ELEMENTS) from = count - i;            /* the last one taken goes back first */
        if (taken == KW_TAKEN_MEMBERS) from = i % 2 ? i + 1 : i - 1; /* score first */
        kw_str_resp_bulk(&text, words[from].data, words[from].len);
    }
    kw_put_back(worker, req->slot, &words[0], &text);
}

void kw_abandoned_lost(struct kw_link *link, const struct kw_request *req, const char *why) {
    static struct kw_log_limit limit;
    link->worker->abandoned--;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "Lost the connection to node %s (%s) while canceling %s for a disconnected client. An element may "
                   "have been lost.",
                   link->node->addr, why, req->cmd->name);
}

void kw_abandoned_answered(struct kw_link *link, struct kw_request *req) {
    link->worker->abandoned--;
    kw_abandoned_return(link->worker, req);
}

void kw_abandoned_return(struct kw_worker *worker, const struct kw_request *req) {
    size_t count = 0;
    char *text = kw_request_copy_reply(req);
    struct kw_arg *words = scalars(text, req->reply.bytes, &count);
    bool pairs = req->cmd->serving->taken == KW_TAKEN_MEMBERS;
    if (count > 1 && (!pairs || count % 2 == 1)) put_back(worker, req, words, count);
    kw_free(words);
    kw_free(text);
}
