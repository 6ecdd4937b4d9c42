/* A request that times out in flight leaves a placeholder on its link, which drops the late reply. */
#include "proxy/request/retry/expiry.h"

#include "proxy/core/outage.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/route/route.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/rtt.h"

static void complete_timed_out(struct kw_worker *worker, struct kw_request *req) {
    kw_order_outage_note_timeout(req->pipeline);
    kw_outage_note_timeout(worker->server);
    kw_private_link_upload_cancel(req);
    kw_reply_queue_complete_active(worker, req);
}

/* ---- Requests that are on no link */

/* Sets an error that explains why no node was available in time. */
static void reply_unavailable(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!worker->topology && worker->server->stranded) {
        kw_request_reply_error(
            worker, req,
            "CLUSTERDOWN No address in 'cluster-nodes' is a Redis Cluster node. See the keyway-proxy log.");
    } else if (!worker->topology) {
        kw_request_reply_error(worker, req, "CLUSTERDOWN No cluster node has responded yet");
    } else if (!node) {
        kw_request_reply_error(worker, req,
                               "CLUSTERDOWN No shard has a serving primary. Run `keyway-cli status` for details. The "
                               "command did not run.");
    } else if (kw_lock_retry_is_recent(node)) {
        kw_lock_retry_reply_timeout(node, req);
    } else if (node->busy.since_us) {
        kw_request_reply_error(worker, req, "%s", node->busy.text);
    } else {
        kw_request_reply_error(worker, req,
                               "CLUSTERDOWN Node %s did not become available within 'request-timeout' (%s).%s",
                               node->addr, node->last_error[0] ? node->last_error : "no response",
                               req->order.is_in_doubt ? "" : " The command did not run.");
    }
}

/* The first part of an atomic command that fails speaks for all, and an outage says more than a lock. */
static bool reply_outage_of_any_part(struct kw_worker *worker, struct kw_request *req) {
    struct kw_request_group *group = kw_order_strict_is_part(req) ? req->parent->group : NULL;
    if (!group || group->pending < group->part_count) return false;
    group->cause = req;
    struct kw_str error = {0};
    for (uint32_t i = 0; i < group->part_count && error.len == 0; i++) {
        const struct kw_request *part = group->parts[i];
        if (!part->group) (void)kw_node_outage_explain(worker, kw_request_node(worker, part), part->plan.slot, &error);
    }
    bool is_down = error.len > 0;
    if (is_down) kw_request_reply_text(worker, req, error.data, error.len);
    kw_str_deinit(&error);
    return is_down;
}

/* Returns true after setting an error about a missing primary or missing replicas. */
static bool reply_missing_nodes(struct kw_worker *worker, struct kw_request *req) {
    if (reply_outage_of_any_part(worker, req) || kw_route_reply_outage(worker, req)) return true;
    return req->plan.flags & KW_REQF_DURABLE && kw_durable_reply_noreplicas(worker, req);
}

void kw_request_expiry_explain(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->state != KW_REQ_INFLIGHT);
    kw_order_loss_drop_reply(req);
    if (kw_order_outcome_judge(req, KW_OUTCOME_EXPIRED) == KW_VERDICT_IN_DOUBT) {
        kw_request_reply_error(
            worker, req,
            "INDOUBT The node was lost after the command was sent, and no replacement became available in "
            "time. The command may or may not have run.");
    } else if (!reply_missing_nodes(worker, req) && req->reply.bytes == 0) {
        reply_unavailable(worker, req); /* it has kept no rejection either */
    }
}

KW_NOINLINE void kw_request_expiry_fail(struct kw_worker *worker, struct kw_request *req) {
    kw_request_expiry_explain(worker, req);
    complete_timed_out(worker, req);
}

enum kw_order_result kw_request_expiry_await_link(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *target = req->attempt.target;
    if (target && (target->abandoned || target->role.is_replica)) kw_order_retry_note_replaced_target(req);
    kw_order_pass_await_link(req);
    if (kw_request_is_watched_exec(req)) return KW_ORDER_HELD; /* it has its link, so no limit concerns it */
    const struct kw_node *node = kw_request_node(worker, req);
    if (!node || node->failed || node->failures > 0) kw_order_loss_note_missing_node(req);
    const char *error = node ? kw_link_login_refusal(node, req->plan.flags & KW_REQF_EXCLUSIVE) : NULL;
    if (!error || kw_order_outcome_judge(req, KW_OUTCOME_EXPIRED) == KW_VERDICT_IN_DOUBT) return KW_ORDER_HELD;
    kw_request_reply_error(worker, req, "%s", error);
    kw_private_link_upload_cancel(req);
    kw_reply_queue_complete_active(worker, req);
    return KW_ORDER_COMPLETED;
}

static bool shares_timeout(const struct kw_request *req, const struct kw_link *link, bool was_unread) {
    struct kw_worker *worker = req->pipeline->worker;
    const struct kw_node *node = kw_request_node(worker, req);
    const struct kw_order_outage_silence silence = {
        .is_unresponsive = node && !kw_node_is_responsive(node),
        .is_link_new = !link || !link->last_read_us,
        .stalled_us = link && link->head ? kw_link_stalled_us(link, kw_worker_now_us(worker)) : 0,
    };
    return kw_order_outage_shares_timeout(req, &silence, was_unread);
}

KW_NOINLINE bool kw_request_expiry_in_backlog(const struct kw_request *req, const struct kw_link *link) {
    return kw_order_outage_has_waited_unread(req) && shares_timeout(req, link, true);
}

bool kw_request_expiry_in_queue(const struct kw_request *req, const struct kw_link *link) {
    return kw_order_outage_follows_timeout(req) && shares_timeout(req, link, false);
}

static bool is_hopeless(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req), *target = req->attempt.target;
    const struct kw_order_outage outage = {
        .has_no_cluster = !worker->topology && worker->server->stranded,
        .lacks_replicas = req->plan.flags & KW_REQF_DURABLE && kw_durable_must_reject(node, req->plan.durability),
        .has_no_slots = target && !target->serves_slots,
        .has_successor = target && target->successor,
        .has_no_witness =
            node && node->failures > 0 && node->serves_slots && node->replica_count == 0 && !node->role.has_peers,
    };
    return kw_order_outage_is_hopeless(req, &outage);
}

void kw_request_expiry_check_parked(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker), timeout_us = kw_request_timeout_us(worker);
    for (uint32_t at = worker->order.waiting_count; at > 0; at--) {
        if (at > worker->order.waiting_count) continue;
        for (struct kw_request *req = worker->order.waiting[at - 1]->order.head, *next; req; req = next) {
            next = req->order.next;
            if (!kw_order_deadline_applies(req)) continue;
            if (kw_order_deadline_has_expired(req, now_us, timeout_us) || is_hopeless(worker, req))
                kw_request_expiry_fail(worker, req);
        }
    }
}

/* ---- Requests in flight */

/* Takes a request off its link. Returns the empty placeholder that gets its late reply. */
static struct kw_request *leave_placeholder(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT && req->attempt.link == link);
    struct kw_request *placeholder = kw_request_new(link->worker);
    kw_request_set_state(placeholder, KW_REQ_INFLIGHT);
    placeholder->attempt.link = link;
    placeholder->attempt.link_next = req->attempt.link_next;
    placeholder->attempt.link_end = req->attempt.link_end;
    placeholder->attempt.sent_us = req->attempt.sent_us;
    placeholder->plan.flags = req->plan.flags & KW_REQF_SCRIPT; /* the script keeps running; see link_pool.c */
    placeholder->reply_type = req->reply_type;
    placeholder->attempt.skip = req->attempt.skip;
    struct kw_request **at = &link->head;
    while (*at != req) at = &(*at)->attempt.link_next;
    *at = placeholder;
    if (link->tail == req) link->tail = placeholder;
    if (link->batch.last == req) link->batch.last = placeholder;
    if (link->streaming == req) link->streaming = NULL;
    req->attempt.link_next = NULL;
    return placeholder;
}

static void reply_timeout(const struct kw_link *link, struct kw_request *req, enum kw_order_verdict verdict) {
    struct kw_worker *worker = link->worker;
    const char *addr = link->node->addr;
    if (verdict == KW_VERDICT_IN_DOUBT) {
        kw_request_reply_error(
            worker, req,
            "INDOUBT Node %s did not respond within 'request-timeout'. The command may or may not have run.", addr);
    } else if (kw_route_reply_outage(worker, req)) {
        /* The node is not merely slow. */
    } else if (kw_request_is_read(req)) {
        kw_request_reply_error(worker, req, "TIMEOUT Node %s did not respond within 'request-timeout'", addr);
    } else {
        kw_request_reply_error(
            worker, req,
            "TIMEOUT Node %s did not accept the command within 'request-timeout'. The command did not run.", addr);
    }
}

/* Fails a timed-out request. Returns true if the link must stay open, to requeue the elements of the late reply. */
static bool expire_inflight(struct kw_link *link, struct kw_request *req) {
    struct kw_request *placeholder = leave_placeholder(link, req);
    uint64_t sent_offset = kw_link_sent_offset(link); /* 0 while the link is queued or logging in */
    bool awaits_pop = sent_offset > 0 && kw_request_is_blocking(req);
    bool keeps_link = awaits_pop && kw_unblock_replace_abandoned(link, placeholder, req);
    /* Queued bytes are still sent when the node recovers, unless the link closes. */
    bool closes_link = req->plan.flags & KW_REQF_EXCLUSIVE && !keeps_link;
    bool is_unsent = closes_link && req->attempt.link_end > sent_offset;
    reply_timeout(link, req, kw_order_outcome_judge(req, is_unsent ? KW_OUTCOME_EXPIRED : KW_OUTCOME_TIMED_OUT));
    complete_timed_out(link->worker, req);
    return keeps_link;
}

static bool is_overdue(const struct kw_link *link, const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    struct kw_order_link_times times = {.last_read_us = link->last_read_us, .resumed_us = link->resumed_us};
    /* Only the handshake can precede a blocking command, so at the head it has reached the node. */
    if (req->plan.flags & KW_REQF_UNBOUNDED) times.is_blocked = link->head == req || kw_wait_queue_awaits_turn(link);
    if (times.is_blocked && kw_request_is_blocking(req) && link->node)
        times.silence_us = kw_rtt_probe_silence_us(link->node, now_us);
    return kw_order_deadline_is_overdue(req, &times, now_us, timeout_us);
}

/*
 * Returns true if the scan for timeouts can stop, since later requests are newer. That does not hold after retries, or
 * if the node stalled in the middle of a reply.
 */
static bool can_stop_scan(const struct kw_link *link, const struct kw_request *req, uint64_t now_us,
                          uint64_t timeout_us) {
    if (link->repeated > 0) return false;
    return !req->delivery.has_started || now_us - link->last_read_us < timeout_us;
}

static bool has_abandoned(const struct kw_link *link) {
    const struct kw_request *work = link->kind == KW_LINK_PRIVATE ? kw_link_first_work(link) : NULL;
    return work && work->blocking.is_abandoned;
}

static void expire(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    /* Keep an abandoned request's link: a popped element can only be recovered through it. */
    if (has_abandoned(link)) return;
    bool only_placeholders = true;
    struct kw_request *next;
    for (struct kw_request *req = link->head; req; req = next) {
        next = req->attempt.link_next;
        if (!req->pipeline) continue;
        if (!is_overdue(link, req, now_us, timeout_us)) {
            only_placeholders = false;
            if (can_stop_scan(link, req, now_us, timeout_us)) break;
            continue;
        }
        if (req->plan.flags & KW_REQF_EXCLUSIVE) {
            /* The placeholder is installed before the link closes, so the request completes only once. */
            if (!expire_inflight(link, req) && !kw_link_is_closing(link)) kw_link_close_abandoned(link);
            return;
        }
        expire_inflight(link, req);
        if (kw_link_is_closing(link)) return;
    }
    /* No client is waiting and the link is unresponsive, so reconnect. */
    if (only_placeholders && link->head && kw_link_stalled_us(link, now_us) >= 2 * timeout_us) {
        kw_link_close(link, "no reply within twice 'request-timeout'");
        kw_server_refresh_topology(link->worker->server);
    }
}

/* Sends the reads that need no slot from a stalled node to another one. */
static void reroute_keyless_reads(struct kw_link *link) {
    for (struct kw_request *req = link->head, *next; req; req = next) {
        next = req->attempt.link_next;
        if (!kw_order_retry_may_change_node(req) || kw_route_node(link->worker, req) == link->node) continue;
        (void)leave_placeholder(link, req);
        kw_request_clear_reply(link->worker, req);
        req->reply_type = 0;
        kw_order_retry_resend(req, KW_RETRY_ELSEWHERE);
    }
}

void kw_request_expiry_check_link(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    if (link->head && kw_link_stalled_us(link, now_us) >= KW_UNRESPONSIVE_US && link->node &&
        kw_node_is_avoided(link->node))
        reroute_keyless_reads(link);
    if (has_abandoned(link)) kw_unblock_link(link, false);
    if (link->borrower) kw_rtt_extend_timeouts(link, now_us, timeout_us);
    if (link->head && !link->paused) expire(link, now_us, timeout_us);
}
