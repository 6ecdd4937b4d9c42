/*
 * Admits durable writes and holds their replies. Requests that wait for a link's replicas have left pipeline->active,
 * so their list reuses active_next and active_prev.
 */
#include "proxy/request/durable.h"

#include <stdio.h>

#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/request/blocking.h"
#include "proxy/request/private_link.h"
#include "proxy/request/reply_queue.h"
#include "proxy/request/requeue.h"
#include "proxy/request/unblock.h"
#include "proxy/upstream/link.h"

/* After a failover, the topology lists a node's replicas slightly late. */
enum { SETTLED_US = 1000 * 1000, WHY_SHOWN = 160 };

static bool writes(const struct kw_request *req) {
    return kw_request_is_write(req) && req->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req, unsigned replicas) {
    unsigned global = kw_server_limits(worker->server)->durable;
    req->replicas = (uint8_t)(replicas > global ? replicas : global);
    if (req->replicas) req->flags |= KW_REQF_DURABLE;
}

struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    unsigned global = kw_server_limits(worker->server)->durable;
    unsigned family_max = (unsigned)kw_families_strictest(kw_namespace_families())->durable;
    unsigned wanted = family_max > global ? family_max : global;
    if (wanted != worker->routes.durable) {
        worker->routes.durable = wanted;
        worker->routes.seq++;
    }
    if (wanted && writes(req)) kw_durable_mark(worker, req, req->replicas);
    struct kw_link *before = req->active_prev ? req->active_prev->link : NULL;
    if (!before || kw_link_is_durable(before)) return before;
    /* Private and admin links always wait for earlier requests. */
    if (req->flags & KW_REQF_DURABLE && before->kind < KW_LINK_ADMIN) pipeline->route_seq = worker->routes.seq - 1;
    return NULL;
}

/* ---- Too few replicas */

static unsigned live_replicas(const struct kw_node *node) {
    unsigned count = 0;
    for (unsigned i = 0; i < node->replica_count; i++) count += !node->replicas[i]->failed;
    return count;
}

static bool lacks_replicas(const struct kw_request *req, const struct kw_node *node) {
    return live_replicas(node) < req->replicas;
}

bool kw_durable_may_send(const struct kw_request *req, const struct kw_node *node) {
    return !node->leaving && !lacks_replicas(req, node) && kw_durable_is_recorded(node->worker, req->replicas);
}

/* Blocking commands, and those after them, do not count: they are resent after the failover. */
static bool has_pending_write(const struct kw_link *link) {
    const struct kw_replica_acks *confirm = &link->confirm;
    if (confirm->unconfirmed || confirm->due_us || confirm->sent_us) return true;
    const struct kw_request *req = link->head;
    while (req && req->flags & KW_REQF_INTERNAL) req = req->link_next; /* such as the query before a watched EXEC */
    return req && req->flags & KW_REQF_DURABLE && !kw_blocking_applies(req);
}

const struct kw_node *kw_durable_leaving_node(const struct kw_worker *worker) {
    const struct kw_node *node = worker->nodes;
    while (node && !(node->leaving && node->in_topology)) node = node->next;
    return node;
}

bool kw_durable_is_settled(const struct kw_worker *worker) {
    const struct kw_node *node = kw_durable_leaving_node(worker);
    for (const struct kw_link *link = node ? node->all : NULL; link; link = link->next) {
        if (has_pending_write(link)) return false;
    }
    return true;
}

/* Returns true if a check has run out of time, or else with `or_pending`, if one is in flight. */
static bool replicas_are_lagging(const struct kw_node *node, bool or_pending) {
    for (const struct kw_link *link = node->all; link; link = link->next) {
        if (kw_link_is_durable(link) && (link->confirm.lacking || (or_pending && link->confirm.sent_us))) return true;
    }
    return false;
}

/* A replica that has left the in-sync set and missed a whole check, such as a diverged one, is not worth a wait. */
static bool lacks_members(const struct kw_request *req, const struct kw_node *node) {
    unsigned members = 0;
    for (unsigned i = 0; i < node->replica_count; i++) members += node->replicas[i]->sync != KW_SYNC_OUT;
    return members < req->replicas && replicas_are_lagging(node, false);
}

/* During a planned failover, the new primary has no replica until the old one follows it, however long that takes. */
static bool are_replicas_known(struct kw_worker *worker) {
    return kw_worker_now_us(worker) - worker->routes.topology_us >= SETTLED_US && !kw_durable_leaving_node(worker);
}

bool kw_durable_must_reject(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    /* A redirect's target may still be listed as a replica, so its own replicas are not known yet. */
    return node && node->serves_slots && !node->failed && (lacks_replicas(req, node) || lacks_members(req, node)) &&
           are_replicas_known(worker);
}

bool kw_durable_reply_noreplicas(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!node || node->failed) return false;
    if (lacks_replicas(req, node)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has %u of the %u replicas that 'durable' requires. The command did not run.",
            node->addr, live_replicas(node), req->replicas);
    } else if (!kw_durable_is_recorded(worker, req->replicas)) {
        kw_request_reply_error(worker, req,
                               "NOREPLICAS This proxy cannot register 'durable' with the metadata service. The command "
                               "did not run. Start a majority of the metadata nodes.");
    } else if (replicas_are_lagging(node, true)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has too few up-to-date replicas ('durable' requires %u). The command did not run.",
            node->addr, req->replicas);
    } else {
        return false;
    }
    return true;
}

/* ---- Waiting for confirmation */

bool kw_durable_may_ask(struct kw_link *link, const struct kw_request *req) {
    if (!(req->flags & KW_REQF_DURABLE) || kw_blocking_applies(req)) return true; /* a pop creates no missing key */
    if (req->target != link->node || !kw_link_is_durable(link)) return false;
    for (struct kw_link *other = link->node->all; other; other = other->next) {
        bool is_pending = other->confirm.sent_us && other->confirm.sent_us < req->sent_us;
        if (kw_link_is_durable(other) && (is_pending || kw_replica_acks_is_stuck(other, req->replicas))) return false;
    }
    return true;
}

bool kw_durable_needs_replicas(const struct kw_link *link, const struct kw_request *req) {
    static const char *const rejections[] = {"OOM",  "NOPERM",  "NOAUTH",   "NOREPLICAS", "MISCONF",
                                             "BUSY", "LOADING", "NOSCRIPT", "EXECABORT",  "UNBLOCKED"};
    KW_ASSERT(req->flags & KW_REQF_DURABLE);
    if (req->reply_type != '-' || req->lua.has_run) return true;
    if (link->streaming == req) return false; /* the node has not even received the full command */
    for (size_t i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        if (kw_request_has_error(req, rejections[i])) return false;
    }
    return true;
}

void kw_durable_await_replicas(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->flags & KW_REQF_DURABLE && req->link == link);
    struct kw_replica_acks *confirm = &link->confirm;
    kw_request_set_state(req, KW_REQ_REPLICATING);
    req->active_prev = NULL;
    req->active_next = confirm->unconfirmed;
    if (confirm->unconfirmed) confirm->unconfirmed->active_prev = req;
    confirm->unconfirmed = req;
    /* On a private link, WAIT is sent after the reply, so that a rejection can free the link immediately. */
    if (link->kind >= KW_LINK_SHARED_KINDS)
        kw_replica_acks_schedule(link, kw_worker_now_us(link->worker), req->replicas);
}

static void unlink_unconfirmed(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_REPLICATING);
    KW_ASSERT(req->active_prev || req->link->confirm.unconfirmed == req);
    if (req->active_prev) {
        req->active_prev->active_next = req->active_next;
    } else {
        req->link->confirm.unconfirmed = req->active_next;
    }
    if (req->active_next) req->active_next->active_prev = req->active_prev;
    req->active_prev = req->active_next = NULL;
}

/* Requeues the elements that a blocking pop removed, because the client will not get them. */
static void requeue_popped(struct kw_worker *worker, const struct kw_request *req) {
    if (req->reply_type == '-' || worker->stopping) return;
    if (kw_blocking_applies(req) && kw_unblock_can_requeue(req)) kw_requeue_popped(worker, req, req->ns);
}

/* The client may have disconnected since its element was popped; see session/pop_delivery.h. */
static void track_delivery(struct kw_request *req) {
    if (!kw_blocking_applies(req) || req->reply_type == '-') return;
    for (const struct kw_seg *seg = req->reply.head; seg; seg = seg->next) {
        kw_pipeline_client.blocked_piece(req, seg->chunk, seg->off, seg->len, seg == req->reply.head);
    }
}

void kw_durable_confirmed(struct kw_link *link, size_t count, const char *doubt) {
    struct kw_worker *worker = link->worker;
    struct kw_request *req;
    while ((req = link->confirm.unconfirmed)) {
        unlink_unconfirmed(req);
        if (doubt[0]) {
            requeue_popped(worker, req);
            kw_request_reply_error(worker, req, "INDOUBT The command ran, but %s. A failover may lose the write.",
                                   doubt);
        } else if (count < req->replicas) {
            requeue_popped(worker, req);
            kw_request_reply_error(
                worker, req,
                "INDOUBT The command ran, but only %zu of %u replicas confirmed it. A failover may lose the write.",
                count, req->replicas);
        } else {
            track_delivery(req);
        }
        if (req->flags & KW_REQF_EXCLUSIVE && !kw_link_is_closing(link)) kw_private_link_finished(link, req);
        kw_reply_queue_complete(worker, req);
    }
}

void kw_durable_lost(struct kw_link *link, const char *why) {
    char doubt[WHY_SHOWN + 400];
    if (!link->confirm.unconfirmed) return;
    snprintf(doubt, sizeof(doubt), "the connection to node %s was lost (%.*s) before its replicas confirmed it",
             link->node->addr, WHY_SHOWN, why);
    kw_durable_confirmed(link, 0, doubt);
}

void kw_durable_release(struct kw_worker *worker, struct kw_request *req) {
    unlink_unconfirmed(req);
    requeue_popped(worker, req);
}
