/*
 * Cancels a blocked command with CLIENT UNBLOCK on a shared link. The command's own reply then shows whether it popped
 * an element; closing its link could lose that reply. CLIENT UNBLOCK may overtake the command, or the connection's ID
 * may still be unknown, so it is repeated until the reply arrives. If the private link fails first, a popped element is
 * lost. The worker does not exit until all abandoned requests are resolved.
 */
#include "proxy/request/blocking/unblock.h"

#include "base/log.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/upstream/link.h"

enum { UNRESPONSIVE_US = 500 * 1000 };

static bool pops_elements(const struct kw_request *req) {
    return req->plan.cmd && req->plan.cmd->serving->popped != KW_POPPED_NOTHING;
}

/* Returns true if the node has not replied recently, so more commands would only pile up. */
static bool is_unresponsive(const struct kw_link *link) {
    return link->head && kw_worker_now_us(link->worker) - link->head->attempt.sent_us > UNRESPONSIVE_US;
}

void kw_unblock_link(struct kw_link *link, bool error) {
    struct kw_link *shared = link->node_client_id ? kw_link_pool_pick(link->node, KW_LINK_ADMIN, 0) : NULL;
    if (!shared || is_unresponsive(shared)) return;
    kw_internal_request_send(shared, NULL, "CLIENT UNBLOCK %llu %s", (unsigned long long)link->node_client_id,
                             error ? "ERROR" : "TIMEOUT");
}

static bool unblock(const struct kw_request *req) {
    if (!req || req->state != KW_REQ_INFLIGHT || !req->attempt.link) return false;
    kw_unblock_link(req->attempt.link, true);
    return true;
}

void kw_unblock_silently(struct kw_request *req) {
    req->blocking.unblocked_silently |= unblock(req);
}

/* Returns true if the command has run, and its reply waits for the replicas or for the node's successor. */
static bool has_held_reply(const struct kw_request *req) {
    return req->state == KW_REQ_REPLICATING || (req->state == KW_REQ_PARKED && req->order.has_reply);
}

bool kw_unblock_all(const struct kw_request *req) {
    if (!req) return false;
    if (!req->group) return has_held_reply(req) || unblock(req);
    bool any = false;
    for (uint32_t i = 0; i < req->group->part_count; i++) any |= kw_unblock_all(req->group->parts[i]);
    return any;
}

bool kw_unblock_can_requeue(const struct kw_request *req) {
    return pops_elements(req) && !req->parent;
}

/* The rest of such a reply cannot be parsed without its start. */
static bool has_partial_reply(const struct kw_request *req) {
    return req->reply_type && !req->attempt.skip;
}

bool kw_unblock_adopt_abandoned(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT && req->attempt.link == link);
    if (!pops_elements(req) || link->state != KW_LINK_READY || req->parent) return false;
    if (!has_partial_reply(req)) {
        kw_outq_clear(&req->reply, link->worker->pool);
    } else if (!req->pipeline || !kw_pipeline_client.reclaim_reply(req)) {
        return false;
    }
    req->pipeline = NULL;
    req->blocking.is_abandoned = true;
    link->worker->abandoned++;
    /* The command may have blocked for hours. Its reply timeout starts now. */
    req->attempt.sent_us = kw_worker_now_us(link->worker);
    kw_unblock_link(link, false);
    return true;
}

bool kw_unblock_replace_abandoned(struct kw_link *link, struct kw_request *placeholder, const struct kw_request *req) {
    KW_ASSERT(!placeholder->pipeline && !placeholder->frame.chunk);
    if (!pops_elements(req) || req->parent || !req->frame.chunk || req->frame.rest.bytes) return false;
    if (has_partial_reply(req)) return false;
    placeholder->plan.cmd = req->plan.cmd;
    placeholder->plan.slot = req->plan.slot;
    placeholder->plan.durability = req->plan.durability;
    placeholder->attempt.is_sealed = req->attempt.is_sealed;
    placeholder->attempt.mark = req->attempt.mark;
    placeholder->frame = req->frame;
    kw_chunk_ref(placeholder->frame.chunk);
    placeholder->blocking.is_abandoned = true;
    placeholder->attempt.sent_us = kw_worker_now_us(link->worker);
    link->worker->abandoned++;
    return true;
}

void kw_unblock_on_lost(struct kw_link *link, const struct kw_request *req, const char *why) {
    static struct kw_log_limit limit;
    KW_ASSERT(req->blocking.is_abandoned && link->worker->abandoned > 0);
    link->worker->abandoned--;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "Lost the connection to node %s (%s) while canceling %s for a disconnected client. An element may "
                   "have been lost.",
                   link->node->addr, why, req->plan.cmd->name);
}

void kw_unblock_on_reply(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->blocking.is_abandoned && link->worker->abandoned > 0);
    link->worker->abandoned--;
    kw_requeue_unconfirmed(link->worker, link, req, 0);
}
