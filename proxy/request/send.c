/*
 * Routing and order. Usually a request is sent the moment it is parsed. For
 * that, no earlier request of its client may be parked, and no route may have
 * changed since the first of those in flight was sent: then all requests of a
 * slot share one link. Otherwise the request is parked. A pass over
 * pipeline->active, at the end of the turn, sends in order what may go.
 */
#include "proxy/request/send.h"

#include "base/base.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/bundle.h"
#include "proxy/request/complete.h"
#include "proxy/request/durable.h"
#include "proxy/request/exclusive.h"
#include "proxy/request/locked.h"
#include "proxy/request/order.h"
#include "proxy/request/route.h"
#include "proxy/request/slots.h"
#include "proxy/upstream/upstream.h"

enum { NODE_RETRY_US = 10 * 1000, PAUSE_FIRST_MS = 5, PAUSE_LAST_MS = 100, GAVE_UP_LATELY_MS = 1000 };

/*
 * Numbers a request that has just become active. Returns false if the client has no other active request for its slot.
 * Another client's request can cause a false positive, which is harmless.
 */
static bool note_arrival(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    uint32_t *last = &worker->dispatch.last_arrival[req->slot + 1];
    uint32_t previous = *last, arrival = ++worker->dispatch.arrivals;
    *last = req->arrival = arrival;
    return req->active_prev && arrival - previous <= arrival - pipeline->active_head->arrival;
}

/*
 * A node may refuse a command with several keys (TRYAGAIN) as soon as somebody begins to move its slot, and yet run a
 * later command. So later writes of the slot wait for its reply, and later reads too if it writes itself; those that
 * wait go together (bundle.h). All else stays pipelined.
 */
static bool held_by_multikey(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (req->slot < 0) return false;
    /* A quick answer for nearly every request: a command of 10,000 keys has up to as many parts, and each asks this. */
    const struct kw_slot_use *use = &pipeline->worker->dispatch.multikey[req->slot];
    if ((req->flags & KW_REQF_READONLY ? use->writes : use->all) == 0) return false;
    for (const struct kw_request *at = pipeline->active_head; at && at != req; at = at->active_next) {
        bool both_read = at->flags & req->flags & KW_REQF_READONLY;
        if (at->flags & KW_REQF_MULTIKEY && at->slot == req->slot && !both_read) return true;
    }
    return false;
}

static bool may_go_at_once(struct kw_pipeline *pipeline, const struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    if (pipeline->active_head == req) {
        pipeline->route_seq = worker->routes.seq;
        if (KW_LIKELY(!(req->flags & (KW_REQF_EXCLUSIVE | KW_REQF_MULTIKEY)))) return true;
        return !(req->flags & KW_REQF_EXCLUSIVE) && !pipeline->bundle_hopes && req->guard != KW_GUARD_WANTED;
    }
    if (pipeline->parked > 0 || pipeline->route_seq != worker->routes.seq || (req->flags & KW_REQF_EXCLUSIVE))
        return false;
    if (pipeline->multikey > 0 && (req->guard == KW_GUARD_WANTED || held_by_multikey(pipeline, req))) return false;
    if (KW_UNLIKELY(kw_request_is_message(req)) && pipeline->writes > 0) return false;
    return !worker->routes.any_open || req->slot < 0 || !kw_slots_is_open(worker, (unsigned)req->slot);
}

/* Out of memory: the request ends here, nothing has run. */
static void fail_memory(struct kw_worker *worker, struct kw_request *req) {
    kw_request_reply_error(worker, req, "ERR out of memory");
    kw_request_end(worker, req);
}

/* Answers why no node was found in time. Of a read it does not matter whether it ran. */
static void reply_unserved(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!worker->topology && kw_server_is_stranded(worker->server)) {
        kw_request_reply_error(
            worker, req, "CLUSTERDOWN No address in 'cluster-nodes' is a usable Redis node. See the keyway-proxy log.");
    } else if (!worker->topology) {
        kw_request_reply_error(worker, req, "CLUSTERDOWN No cluster node has responded yet");
    } else if (!node) {
        kw_request_reply_error(worker, req, "CLUSTERDOWN Hash slot %d is not served by any node", (int)req->slot);
    } else if (kw_locked_recently(node)) {
        kw_locked_reply_timeout(worker, req);
    } else if (node->busy.since_us) {
        kw_request_reply_error(worker, req, "%s", node->busy.text);
    } else {
        kw_request_reply_error(worker, req,
                               "CLUSTERDOWN Node %s did not become available within 'request-timeout' (%s).%s",
                               node->addr, node->last_error[0] ? node->last_error : "no response",
                               req->flags & KW_REQF_DOUBT ? "" : " The command did not run.");
    }
}

static void expire_request(struct kw_worker *worker, struct kw_request *req) {
    if (req->flags & KW_REQF_DOUBT && !(req->flags & KW_REQF_READONLY)) {
        kw_request_reply_error(worker, req,
                               "INDOUBT The node was lost while the command was blocked, and no replacement became "
                               "available within 'request-timeout'. The command may or may not have run.");
    } else if (req->flags & KW_REQF_DURABLE && kw_durable_reply_refused(worker, req)) {
        /* The reply says which replicas are missing, rather than what a node refused before. */
    } else if (req->reply.bytes == 0) {
        reply_unserved(worker, req);
    } else if (kw_request_has_error(req, "ASK") || kw_request_has_error(req, "MOVED")) {
        kw_request_reply_error(worker, req,
                               "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The command did not run.",
                               req->slot);
    }
    req->pipeline->gave_up_ms = kw_worker_mark_ms(worker);
    if (req->flags & KW_REQF_STREAMED) kw_upload_forget(req);
    kw_request_end(worker, req);
}

/*
 * Whether a new request is to time out at once, because it has waited for request-timeout behind others to a dead
 * node. A node counts as dead when its link was silent all that time, or when there is no connection and earlier
 * requests have just timed out. A node that works through a long pipeline is never given up like that.
 */
static bool has_waited_enough(const struct kw_pipeline *pipeline, const struct kw_link *link) {
    struct kw_worker *worker = pipeline->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t timeout_us = kw_server_limits(worker->server)->request_timeout_us;
    if (now_us - worker->clock.came_us < timeout_us) return false;
    if (link && link->last_read_us) return link->head && kw_link_silent_us(link, now_us) >= timeout_us;
    return pipeline->gave_up_ms && kw_worker_now_ms(worker) - pipeline->gave_up_ms < GAVE_UP_LATELY_MS;
}

/* Returns true if a request that a lock could reorder has to go through a pass, which knows what is before it. */
static bool held_by_locks(struct kw_pipeline *pipeline, const struct kw_link *link, const struct kw_request *req,
                          bool follows) {
    if (!(req->flags & KW_REQF_ANY_SLOT)) return follows && req->slot >= 0 && !kw_locked_may_follow(link, req);
    if (!kw_locked_is_possible(link, req)) return false;
    /* FLUSHALL can be rejected too, so later requests must also go through a pass. */
    if (req->cmd->flags & KW_CMD_WRITE) pipeline->route_seq = pipeline->worker->routes.seq - 1;
    return pipeline->active_head->parent != req->parent;
}

void kw_dispatch_new(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_worker *worker = pipeline->worker;
    kw_dispatch_append(pipeline, req);
    bool follows = note_arrival(pipeline, req);
    struct kw_link *company = KW_UNLIKELY(kw_durable_matters(worker)) ? kw_durable_begin(pipeline, req) : NULL;
    if (KW_LIKELY(may_go_at_once(pipeline, req))) {
        struct kw_link *link = kw_route_link(worker, req, company);
        if (KW_UNLIKELY(worker->clock.came_us != worker->clock.now_us) && has_waited_enough(pipeline, link)) {
            expire_request(worker, req);
            return;
        }
        bool plain = !follows && req->slot >= 0 && !req->skip_total;
        if (KW_LIKELY(link != NULL) && (KW_LIKELY(plain) || !held_by_locks(pipeline, link, req, follows))) {
            kw_request_move(req, KW_REQ_INFLIGHT);
            int err = KW_LIKELY(plain) ? kw_link_send(link, req, bytes, len)
                                       : kw_locked_send(link, req, bytes, len, follows && req->slot >= 0);
            if (KW_UNLIKELY(err)) fail_memory(worker, req);
            return;
        }
    }
    if (KW_UNLIKELY(req->flags & KW_REQF_DURABLE) && kw_durable_refuses(worker, req)) {
        expire_request(worker, req);
        return;
    }
    if (req->flags & KW_REQF_ANY_SLOT && req->cmd->flags & KW_CMD_WRITE) pipeline->route_seq = worker->routes.seq - 1;
    if (bytes && kw_request_keep_copy(worker, req, bytes, len)) {
        fail_memory(worker, req);
        return;
    }
    kw_dispatch_park(req, 0);
}

/* Sends a parked request; where `prefer` is given, by that link only (see order.h). True: it is not parked any more. */
static bool try_send(struct kw_worker *worker, struct kw_request *req, struct kw_link *prefer) {
    if ((req->fence && req->fence_query) || req->flags & KW_REQF_ASYNC) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) return kw_exclusive_start(worker, req);
    struct kw_link *link = kw_route_link(worker, req, prefer);
    if (!link) {
        req->retry_us = kw_worker_now_us(worker) + NODE_RETRY_US;
        return false;
    }
    if (prefer && prefer != link) return false;
    if (prefer && !kw_locked_may_follow(link, req)) return false;
    const uint32_t several = KW_REQF_MULTIKEY | KW_REQF_READONLY;
    bool bundles = (req->flags & several) == KW_REQF_MULTIKEY || req->guard;
    if (bundles && !(prefer && kw_locked_is_possible(link, req)) && kw_bundle_send(link, req)) return true;
    kw_dispatch_unpark(req);
    if (req->start_us + 1000 < kw_worker_now_us(worker)) link->repeated++;
    if (kw_locked_send(link, req, NULL, 0, prefer != NULL)) fail_memory(worker, req);
    return true;
}

/* A pass over many requests that cannot go costs other clients time, so the pause between passes grows. */
static void plan_next_pass(struct kw_pipeline *pipeline, bool sent, uint64_t due_us) {
    unsigned pause_ms = sent || !pipeline->pass_pause_ms ? PAUSE_FIRST_MS : pipeline->pass_pause_ms * 2U;
    pipeline->pass_pause_ms = (uint16_t)(pause_ms < PAUSE_LAST_MS ? pause_ms : PAUSE_LAST_MS);
    pipeline->pass_due_ms = kw_worker_now_ms(pipeline->worker) + pipeline->pass_pause_ms;
    uint32_t due_ms = (uint32_t)((due_us + 999) / 1000);
    if (due_us != UINT64_MAX && (int32_t)(due_ms - pipeline->pass_due_ms) < 0) pipeline->pass_due_ms = due_ms;
}

static void pass(struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t due_us = UINT64_MAX; /* when the first request may go that only waits for its time */
    bool sent = false;
    unsigned retries = 0; /* requests in flight that a lock has rejected before */
    pipeline->needs_pass = false;
    kw_order_mark_later(pipeline);
    kw_order_begin(worker);
    struct kw_request *next;
    for (struct kw_request *req = pipeline->active_head; req; req = next) {
        next = req->active_next;
        if (req->state == KW_REQ_INFLIGHT) {
            retries += req->rejected;
            kw_order_note_inflight(worker, req);
            continue;
        }
        if (req->state != KW_REQ_PARKED) continue;
        if (req->overtaken) {
            /* The client gets the node's refusal: to run the request now would reverse the order. */
            kw_request_end(worker, req);
            if (pipeline->closing) return;
            continue;
        }
        struct kw_link *prefer = NULL;
        bool may = kw_order_may_send(worker, req, &prefer);
        /* Slow start: resending the whole pipeline after every rejection would take quadratic time. */
        if (prefer && req->rejected && retries >= pipeline->retry_window) may = false;
        if (may && req->retry_us > now_us) {
            if (req->retry_us < due_us) due_us = req->retry_us;
            may = false;
        }
        retries += may && req->rejected;
        if (may && try_send(worker, req, prefer)) {
            sent = true;
            if (req->state == KW_REQ_INFLIGHT) kw_order_note_inflight(worker, req);
        } else {
            kw_order_note_waiting(worker, req);
        }
    }
    /* What is in flight now may be on links of both kinds: until all is answered only passes know what may go. */
    if (KW_UNLIKELY(worker->routes.durable)) pipeline->route_seq = worker->routes.seq - 1;
    plan_next_pass(pipeline, sent, due_us);
}

void kw_dispatch_run_passes(struct kw_worker *worker, enum kw_run_passes which) {
    for (uint32_t at = worker->dispatch.irregular_count; at > 0; at--) {
        if (at > worker->dispatch.irregular_count) continue;
        struct kw_pipeline *pipeline = worker->dispatch.irregular[at - 1];
        bool due = which == KW_RUN_ALL ||
                   (which == KW_RUN_DUE && (int32_t)(kw_worker_now_ms(worker) - pipeline->pass_due_ms) >= 0);
        if (due || pipeline->needs_pass) pass(pipeline);
    }
}

void kw_dispatch_expire(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t timeout_us = kw_server_limits(worker->server)->request_timeout_us;
    bool in_vain = !worker->topology && kw_server_is_stranded(worker->server);
    for (uint32_t at = worker->dispatch.irregular_count; at > 0; at--) {
        if (at > worker->dispatch.irregular_count) continue;
        struct kw_request *next;
        for (struct kw_request *req = worker->dispatch.irregular[at - 1]->active_head; req; req = next) {
            next = req->active_next;
            if (req->state != KW_REQ_PARKED || req->flags & KW_REQF_ASYNC) continue;
            bool late = now_us - req->start_us >= timeout_us;
            /* It blocks at this very node, which serves no slots any more: it would wait in vain. */
            bool gone = req->target && !req->ask && req->flags & KW_REQF_UNBOUNDED && !req->target->serves_slots;
            bool refused = req->flags & KW_REQF_DURABLE && kw_durable_refuses(worker, req);
            if (late || gone || in_vain || refused) expire_request(worker, req);
        }
    }
}
