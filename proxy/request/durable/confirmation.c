/* Keeps a list of the requests that wait for a link's replicas. */
#include "proxy/request/durable/confirmation.h"

#include <stdio.h>

#include "cluster/node_error.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/link.h"

enum { WHY_SHOWN = 160, ERROR_HEAD = 80 };

bool kw_request_confirmation_is_needed(const struct kw_link *link, const struct kw_request *req) {
    KW_ASSERT(req->plan.flags & KW_REQF_DURABLE);
    if (req->attempt.has_not_run) return false;
    if (req->reply_type != '-' || req->attempt.has_run) return true;
    if (link->streaming == req) return false; /* the node has not even received the full command */
    char head[ERROR_HEAD];
    return !kw_node_error_has(head, kw_outq_peek(&req->reply, head, sizeof(head)), KW_NODE_ERROR_NOT_RUN);
}

/* Adds the request to the front of its link's list. */
static void link_unconfirmed(struct kw_request *req) {
    struct kw_replica_acks *confirm = &req->attempt.link->confirm;
    req->unconfirmed.prev = NULL;
    req->unconfirmed.next = confirm->unconfirmed;
    if (confirm->unconfirmed) confirm->unconfirmed->unconfirmed.prev = req;
    confirm->unconfirmed = req;
}

void kw_request_confirmation_await(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->plan.flags & KW_REQF_DURABLE && req->attempt.link == link);
    kw_request_set_state(req, KW_REQ_REPLICATING);
    req->unconfirmed.offset = UINT64_MAX;
    link_unconfirmed(req);
    /* On a private link, WAIT is sent after the reply, so that a rejection can free the link immediately. */
    if (link->kind >= KW_LINK_SHARED_KINDS)
        kw_replica_acks_schedule(link, kw_worker_now_us(link->worker), req->plan.durability);
}

/* A round covers all that the node had before it, and any round that is still in flight has followed the report. */
int kw_request_confirmation_resume(struct kw_link *link, struct kw_request *req) {
    int err = kw_node_history_begin_write(link);
    if (err) return err;
    kw_order_queue_unpark(req);
    req->attempt.link = link;
    kw_request_confirmation_await(link, req);
    kw_replica_acks_schedule(link, req->start_us, req->plan.durability);
    return 0;
}

static void unlink_unconfirmed(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_REPLICATING);
    KW_ASSERT(req->unconfirmed.prev || req->attempt.link->confirm.unconfirmed == req);
    if (req->unconfirmed.prev) {
        req->unconfirmed.prev->unconfirmed.next = req->unconfirmed.next;
    } else {
        req->attempt.link->confirm.unconfirmed = req->unconfirmed.next;
    }
    if (req->unconfirmed.next) req->unconfirmed.next->unconfirmed.prev = req->unconfirmed.prev;
    req->unconfirmed.prev = req->unconfirmed.next = NULL;
}

/* Requeues the elements that a blocking pop removed, because the client will not get them. */
static void requeue_popped(struct kw_worker *worker, const struct kw_request *req) {
    if (req->reply_type == '-' || worker->stopping) return;
    if (kw_request_is_blocking(req) && kw_unblock_can_requeue(req)) kw_requeue_popped(worker, req, req->plan.ns);
}

/* The client may have disconnected since its element was popped; see session/pop_delivery.h. */
static void track_delivery(struct kw_request *req) {
    if (!kw_request_is_blocking(req) || req->reply_type == '-') return;
    for (const struct kw_seg *seg = req->reply.head; seg; seg = seg->next) {
        kw_pipeline_client.blocked_piece(req, seg->chunk, seg->off, seg->len, seg == req->reply.head);
    }
}

static bool is_confirmed(const struct kw_request *req, const struct kw_replica_acks_result *result) {
    return !result->doubt && kw_acks_satisfy(&result->acks, req->unconfirmed.offset, req->plan.durability);
}

static void reply_in_doubt(struct kw_worker *worker, struct kw_request *req,
                           const struct kw_replica_acks_result *result) {
    char shortfall[80];
    const char *doubt = result->doubt;
    if (!doubt) {
        unsigned count = kw_acks_count(&result->acks, req->unconfirmed.offset), wanted = req->plan.durability.replicas;
        snprintf(shortfall, sizeof(shortfall), "only %u of %u replicas confirmed it", count, wanted);
        doubt = count < wanted ? shortfall : "the in-sync replicas did not confirm it within 'request-timeout'";
    }
    requeue_popped(worker, req);
    kw_request_reply_error(worker, req, "INDOUBT The command ran, but %s. A failover may lose the write.", doubt);
    kw_order_push_fail_waiting(req);
}

static bool is_decided(const struct kw_request *req, const struct kw_replica_acks_result *result) {
    return result->doubt || req->unconfirmed.offset <= result->expired_offset || is_confirmed(req, result);
}

/* Moves the writes that the round has decided to the front of the list. */
static void sort_decided(struct kw_link *link, const struct kw_replica_acks_result *result) {
    for (struct kw_request *req = link->confirm.unconfirmed, *next; req; req = next) {
        next = req->unconfirmed.next;
        kw_acks_locate(&result->acks, &req->unconfirmed.offset);
        if (!is_decided(req, result)) continue;
        unlink_unconfirmed(req);
        link_unconfirmed(req);
    }
}

void kw_request_confirmation_finish(struct kw_link *link, const struct kw_replica_acks_result *result) {
    struct kw_worker *worker = link->worker;
    if (!result->doubt) sort_decided(link, result);
    /* A completion can close a client, which frees its other requests. So each iteration starts at the front. */
    for (struct kw_request *req; (req = link->confirm.unconfirmed) && is_decided(req, result);) {
        unlink_unconfirmed(req);
        if (is_confirmed(req, result)) {
            track_delivery(req);
        } else {
            reply_in_doubt(worker, req, result);
        }
        if (req->plan.flags & KW_REQF_EXCLUSIVE && !kw_link_is_closing(link)) kw_private_link_finished(link, req);
        kw_reply_queue_complete_active(worker, req);
    }
}

void kw_request_confirmation_on_lost(struct kw_link *link, const char *why) {
    char doubt[WHY_SHOWN + 400];
    for (struct kw_request *req = link->confirm.unconfirmed, *next; req; req = next) {
        next = req->unconfirmed.next;
        if (kw_order_loss_begin_unconfirmed(req, kw_marks_link_id(&link->marks)) != KW_VERDICT_RESEND) continue;
        unlink_unconfirmed(req);
        kw_order_retry_after_loss(req, true);
    }
    if (!link->confirm.unconfirmed) return;
    snprintf(doubt, sizeof(doubt), "the connection to node %s was lost (%.*s) before its replicas confirmed it",
             link->node->addr, WHY_SHOWN, why);
    kw_request_confirmation_finish(link, &(struct kw_replica_acks_result){.doubt = doubt});
}

void kw_request_confirmation_release(struct kw_worker *worker, struct kw_request *req) {
    unlink_unconfirmed(req);
    requeue_popped(worker, req);
}
