/*
 * See durable.h. The requests that wait for a link's replicas are a list by active_next and active_prev, which they do
 * not need any more: they have left pipeline->active.
 */
#include "proxy/request/durable.h"

#include <stdio.h>

#include "base/base.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/request/abandoned.h"
#include "proxy/request/blocking.h"
#include "proxy/request/complete.h"
#include "proxy/request/exclusive.h"
#include "proxy/upstream/upstream.h"

/* After a failover the topology shows a node's replicas a moment later than they follow it. */
enum { SETTLED_US = 1000 * 1000, WHY_SHOWN = 160 };

static bool writes(const struct kw_request *req) {
    return kw_request_is_write(req) && req->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req, unsigned replicas) {
    unsigned of_all = kw_server_limits(worker->server)->durable;
    req->replicas = (uint8_t)(replicas > of_all ? replicas : of_all);
    if (req->replicas) req->flags |= KW_REQF_DURABLE;
}

struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    unsigned of_all = kw_server_limits(worker->server)->durable;
    unsigned of_families = (unsigned)kw_families_strictest(kw_space_families())->durable;
    unsigned wanted = of_families > of_all ? of_families : of_all;
    if (wanted != worker->routes.durable) {
        worker->routes.durable = wanted;
        worker->routes.seq++;
    }
    if (wanted && writes(req)) kw_durable_mark(worker, req, worker->keyspace.names_durable);
    struct kw_link *before = req->active_prev ? req->active_prev->link : NULL;
    if (!before || kw_link_is_durable(before)) return before;
    /* Private and administrative links wait for what is before them in any case. */
    if (req->flags & KW_REQF_DURABLE && before->kind < KW_LINK_ADMIN) pipeline->route_seq = worker->routes.seq - 1;
    return NULL;
}

/* ---- too few replicas */

static unsigned living_replicas(const struct kw_node *node) {
    unsigned count = 0;
    for (unsigned i = 0; i < node->replica_count; i++) count += !node->replicas[i]->failed;
    return count;
}

static bool is_short(const struct kw_request *req, const struct kw_node *node) {
    return living_replicas(node) < req->replicas;
}

bool kw_durable_may_go(const struct kw_request *req, const struct kw_node *node) {
    return !node->leaving && !is_short(req, node) && kw_durable_is_recorded(node->worker, req->replicas);
}

/* What blocks, or is behind a command that does, is sent again after the failover. */
static bool is_under_way(const struct kw_link *link) {
    const struct kw_confirm *confirm = &link->confirm;
    if (confirm->answered || confirm->due_us || confirm->asked_us) return true;
    return link->head && link->head->flags & KW_REQF_DURABLE && !kw_blocking_is(link->head);
}

bool kw_durable_is_settled(const struct kw_worker *worker) {
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->leaving ? node->all : NULL; link; link = link->next) {
            if (is_under_way(link)) return false;
        }
    }
    return true;
}

bool kw_durable_refuses(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    /* A node that a redirect has named may be a replica in the topology still: what follows it is not known yet. */
    return node && node->serves_slots && !node->failed && is_short(req, node) &&
           kw_worker_now_us(worker) - worker->routes.topology_us >= SETTLED_US;
}

/* Whether the node is there, and only its replicas do not answer. */
static bool replicas_are_late(const struct kw_node *node) {
    for (int kind = KW_LINK_DURABLE; kind <= KW_LINK_DURABLE3; kind++) {
        for (unsigned i = 0; i < node->link_count[kind]; i++) {
            const struct kw_confirm *confirm = &node->links[kind][i]->confirm;
            if (confirm->lacking || confirm->asked_us) return true;
        }
    }
    return false;
}

bool kw_durable_reply_refused(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!node || node->failed) return false;
    if (is_short(req, node)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has %u of the %u replicas that 'durable' requires. The command did not run.",
            node->addr, living_replicas(node), req->replicas);
    } else if (!kw_durable_is_recorded(worker, req->replicas)) {
        kw_request_reply_error(worker, req,
                               "NOREPLICAS This proxy cannot register 'durable' with the metadata service. The command "
                               "did not run. Start a majority of the metadata nodes.");
    } else if (replicas_are_late(node)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has too few up-to-date replicas ('durable' requires %u). The command did not run.",
            node->addr, req->replicas);
    } else {
        return false;
    }
    return true;
}

/* ---- writes that the node has answered */

bool kw_durable_needs_replicas(const struct kw_link *link, const struct kw_request *req) {
    static const char *const rejections[] = {"OOM",  "NOPERM",  "NOAUTH",   "NOREPLICAS", "MISCONF",
                                             "BUSY", "LOADING", "NOSCRIPT", "EXECABORT",  "UNBLOCKED"};
    if (req->reply_type != '-') return true;
    if (link->streaming == req) return false; /* the node has not even received the whole command */
    for (size_t i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        if (kw_request_has_error(req, rejections[i])) return false;
    }
    return true;
}

void kw_durable_answered(struct kw_link *link, struct kw_request *req) {
    struct kw_confirm *confirm = &link->confirm;
    kw_request_move(req, KW_REQ_REPLICATING);
    req->active_prev = NULL;
    req->active_next = confirm->answered;
    if (confirm->answered) confirm->answered->active_prev = req;
    confirm->answered = req;
    /* On a link for one client WAIT follows the reply. A rejection needs none, and frees the link at once. */
    if (link->kind >= KW_LINK_SHARED_KINDS) kw_confirm_due(link, kw_worker_now_us(link->worker), req->replicas);
}

static void unlink_answered(struct kw_request *req) {
    if (req->active_prev) {
        req->active_prev->active_next = req->active_next;
    } else {
        req->link->confirm.answered = req->active_next;
    }
    if (req->active_next) req->active_next->active_prev = req->active_prev;
    req->active_prev = req->active_next = NULL;
}

/* Elements that BLPOP or the like has taken go back, because the client does not get them. */
static void put_back_taken(struct kw_worker *worker, const struct kw_request *req) {
    if (req->reply_type == '-' || worker->stopping) return;
    if (kw_blocking_is(req) && kw_abandoned_takes(req)) kw_abandoned_return(worker, req);
}

/* The client of a blocking command may have left since its element was taken: see session/delivery.h. */
static void show_taken(struct kw_request *req) {
    if (!kw_blocking_is(req) || req->reply_type == '-') return;
    for (const struct kw_seg *seg = req->reply.head; seg; seg = seg->next) {
        kw_pipeline_client.blocked_piece(req, seg->chunk, seg->off, seg->len, seg == req->reply.head);
    }
}

void kw_durable_confirmed(struct kw_link *link, size_t count, const char *doubt) {
    struct kw_worker *worker = link->worker;
    struct kw_request *req;
    while ((req = link->confirm.answered)) {
        unlink_answered(req);
        if (doubt[0]) {
            put_back_taken(worker, req);
            kw_request_reply_error(worker, req, "INDOUBT The command ran, but %s. A failover may lose the write.",
                                   doubt);
        } else if (count < req->replicas) {
            put_back_taken(worker, req);
            kw_request_reply_error(
                worker, req,
                "INDOUBT The command ran, but only %zu of %u replicas confirmed it. A failover may lose the write.",
                count, req->replicas);
        } else {
            show_taken(req);
        }
        if (req->flags & KW_REQF_EXCLUSIVE && !link->closing) kw_exclusive_finished(link, req);
        kw_request_complete(worker, req);
    }
}

void kw_durable_lost(struct kw_link *link, const char *why) {
    char doubt[WHY_SHOWN + 400];
    if (!link->confirm.answered) return;
    snprintf(doubt, sizeof(doubt), "the connection to node %s was lost (%.*s) before its replicas confirmed it",
             link->node->addr, WHY_SHOWN, why);
    kw_durable_confirmed(link, 0, doubt);
}

void kw_durable_release(struct kw_worker *worker, struct kw_request *req) {
    unlink_answered(req);
    put_back_taken(worker, req);
}
