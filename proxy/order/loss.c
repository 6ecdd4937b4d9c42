/* The rules for a request whose link was lost. Each names the write that would otherwise run twice. */
#include "proxy/order/loss.h"

#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/deadline.h"
#include "proxy/order/queue.h"

enum { REPORT_RETRY_US = 10 * 1000, MIN_CLIENT_TIMEOUT_US = 50 * 1000 };

/*
 * A client stores a job and then queues it, in one pipeline. If only the second write were resent, a worker would pop a
 * job that does not exist. A single server runs a prefix of a pipeline, so one failure stops the link's later writes.
 * If `failed` was itself stopped for that link, so were the writes after it.
 */
static void stop_later_writes(const struct kw_request *failed, uint64_t link_id) {
    if (!kw_request_is_write(failed) || !link_id || failed->order.failed_link_id == link_id) return;
    for (struct kw_request *req = failed->order.next; req; req = req->order.next) {
        bool is_on_same_link = failed->attempt.link && req->attempt.link == failed->attempt.link;
        if (is_on_same_link || req->order.loss.link_id == link_id) req->order.failed_link_id = link_id;
    }
}

/* ---- The link is lost */

/*
 * A suspect needs a report, which may still show that only the connection has broken. Any other read of a slot waits
 * for one too, because it may lose only one node, and must not use that up on a node that only rejects it:
 *
 *   1. A primary crashes with the read, and restarts before it is replaced. It has no lease, and makes no report.
 *   2. If the read were retried there, it could be in flight when that node closes its links to copy its successor.
 *   3. That looks like a second death, so the read would fail after a single crash.
 */
static enum kw_order_verdict begin_read(struct kw_request *req, uint64_t link_id) {
    bool has_one_slot = req->plan.slot >= 0 && !(req->plan.flags & KW_REQF_ANY_SLOT);
    bool needs_report = req->order.is_suspect || (req->order.has_lost_node && has_one_slot);
    req->order.loss = (struct kw_order_loss){.link_id = needs_report ? link_id : 0};
    return !req->order.is_suspect || link_id ? KW_VERDICT_RESEND : KW_VERDICT_FAIL;
}

/*
 * A second loss is final. The first run may have reached a replica that was not promoted the first time, and is now.
 * That node would report the second run as missing, although it has the first.
 */
static enum kw_order_verdict begin_write(struct kw_request *req, uint64_t link_id) {
    bool is_provable = link_id && req->attempt.mark && (req->plan.slot >= 0 || req->order.has_reply);
    if (req->order.is_in_doubt || !is_provable) {
        stop_later_writes(req, link_id);
        stop_later_writes(req, req->order.loss.link_id); /* of its first attempt, if this was a resend */
        return KW_VERDICT_IN_DOUBT;
    }
    req->order.loss = (struct kw_order_loss){.link_id = link_id, .mark = req->attempt.mark};
    return KW_VERDICT_RESEND;
}

enum kw_order_verdict kw_order_loss_begin(struct kw_request *req, uint64_t link_id, enum kw_node_loss loss,
                                          enum kw_repeat_risk risk) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    if (kw_order_loss_is_pop(req)) return begin_write(req, link_id); /* a blocked command kills no node */
    req->order.is_suspect = !kw_repeat_rule_allows(risk, loss, req->order.has_lost_node);
    if (loss != KW_NODE_LOSS_NONE) req->order.has_lost_node = true;
    return kw_request_is_read(req) ? begin_read(req, link_id) : begin_write(req, link_id);
}

void kw_order_loss_drop_reply(struct kw_request *req) {
    if (req->order.has_reply) kw_request_clear_reply(req->pipeline->worker, req);
    req->order.has_reply = false;
}

/* It has run to its end, so it is no suspect. */
enum kw_order_verdict kw_order_loss_begin_unconfirmed(struct kw_request *req, uint64_t link_id) {
    KW_ASSERT(req->state == KW_REQ_REPLICATING);
    req->order.was_observed = kw_order_queue_is_overtaken(req);
    if (req->order.has_reply) return KW_VERDICT_RESEND; /* it has run only once, so the same question applies */
    req->order.has_reply = true;
    req->order.follows_rerun = false;
    if (!kw_request_is_read(req)) return begin_write(req, link_id);

    /* A timed read can become stale while it waits for a report. No later write has been sent, so it may run again. */
    if (req->order.is_timed) link_id = 0;
    req->order.loss = (struct kw_order_loss){.link_id = link_id, .mark = req->attempt.mark};
    if (link_id) return KW_VERDICT_RESEND;
    kw_order_loss_drop_reply(req);
    return KW_VERDICT_RESEND;
}

/* The report also schedules a pass. The delay is for a node that is not ready to make one. */
void kw_order_loss_await_report(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_PARKED && kw_order_loss_is_pending(req));
    req->order.hold = KW_HOLD_INQUIRY;
    req->order.retry_us = kw_worker_now_us(req->pipeline->worker) + REPORT_RETRY_US;
}

/* ---- Writes that have not been sent */

void kw_order_loss_note_missing_node(struct kw_request *req) {
    req->order.has_awaited_node = true;
}

/* A client that closes right after sending has not timed out. It expects its commands to run, as on a single server. */
void kw_order_loss_note_disconnect(struct kw_pipeline *pipeline) {
    struct kw_request *oldest = pipeline->order.head;
    if (!oldest || kw_worker_now_us(pipeline->worker) - oldest->start_us < MIN_CLIENT_TIMEOUT_US) return;
    for (struct kw_request *req = oldest; req; req = req->order.next)
        req->order.is_abandoned = kw_request_is_write(req);
}

/* ---- A node has reported */

/*
 * A client that has timed out may have sent the write again by itself. It has then either closed its connection, or
 * waited for longer than 'request-timeout'.
 */
bool kw_order_loss_may_resend(const struct kw_request *req, bool client_has_left, bool was_blocked) {
    if (client_has_left) return false;
    struct kw_worker *worker = req->pipeline->worker;
    if (!kw_server_limits(worker->server)->resend_writes) return false;
    return was_blocked || !kw_order_deadline_has_expired(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
}

/*
 * The old primary may have run the write and migrated its key to another shard, without replicating either. A resend
 * would find that out, by a redirect to a node that does not know the link. A verdict without one cannot.
 */
static bool may_be_on_another_shard(const struct kw_request *req) {
    const struct kw_worker *worker = req->pipeline->worker;
    return worker->server->moves.migration_id || kw_routing_is_open(&worker->routes, req->plan.slot);
}

static void close_inquiry(struct kw_request *req) {
    req->order.loss = (struct kw_order_loss){0};
    req->order.is_in_doubt = req->order.is_suspect = false;
}

static bool may_confirm(const struct kw_request *req, const struct kw_mark_report *report) {
    return req->order.has_reply && !req->order.follows_rerun && kw_mark_report_includes(report, req->order.loss.mark);
}

/*
 * A client sends GET and SET, and both lose their link before they are confirmed. A node that does not know the link
 * lets GET run again, and redirects it. If the right node then confirmed SET, the GET before it would have seen it.
 */
static void note_rerun(const struct kw_request *read) {
    for (struct kw_request *req = read->order.next; req && !read->order.follows_rerun; req = req->order.next) {
        if (req->order.has_reply && req->order.loss.link_id == read->order.loss.link_id)
            req->order.follows_rerun = true;
    }
}

static enum kw_order_loss_decision decide_read(struct kw_request *req, const struct kw_mark_report *report) {
    if (may_confirm(req, report)) return KW_LOSS_CONFIRM;
    if (req->order.has_reply) note_rerun(req);
    kw_order_loss_drop_reply(req);
    if (req->order.is_suspect && !report->is_origin) return KW_LOSS_SUSPECT;
    if (req->order.is_suspect && req->replay.is_outdated) return KW_LOSS_TOO_LATE;
    close_inquiry(req);
    if (report->is_origin) req->order.has_lost_node = false;
    return KW_LOSS_RESEND;
}

static enum kw_order_loss_decision decide_write(struct kw_request *req, const struct kw_mark_report *report,
                                                bool client_has_left) {
    /* A change of the key families may have copied the write to another key, as a migration does. */
    if (req->replay.is_outdated) return KW_LOSS_IN_DOUBT;
    if (may_confirm(req, report)) return KW_LOSS_CONFIRM;
    if (!kw_mark_report_lacks(report, req->order.loss.mark) || req->plan.slot < 0) return KW_LOSS_IN_DOUBT;
    /* A client sends INCR and GET. If only INCR ran again, it could return more than the GET after it has. */
    if (req->order.was_observed) return KW_LOSS_IN_DOUBT;
    req->order.has_reply = false;

    enum kw_order_loss_decision decision = KW_LOSS_RESEND;
    if (req->order.failed_link_id) decision = KW_LOSS_GAP;
    if (req->order.is_suspect && !report->is_origin) decision = KW_LOSS_SUSPECT;
    if (!kw_order_loss_may_resend(req, client_has_left, false) || req->attempt.is_streamed) decision = KW_LOSS_TOO_LATE;

    /* A watched EXEC is not simply resent. It continues like any other whose watch is lost. */
    bool is_final = decision != KW_LOSS_RESEND || kw_request_is_watched_exec(req);
    if (is_final && may_be_on_another_shard(req)) return KW_LOSS_IN_DOUBT;
    if (is_final) close_inquiry(req);
    return decision;
}

/* Returns true if a pop's reply is a null or an error. No other array has five bytes. */
static bool has_taken_nothing(const struct kw_request *pop) {
    bool is_null = pop->reply_type == '_' || (pop->reply_type == '*' && pop->reply.bytes == sizeof("*-1\r\n") - 1);
    return is_null || pop->reply_type == '-';
}

/*
 * A node gives a job to a blocked worker, replicates that, and crashes before the reply leaves. If the pop simply
 * blocked again, the worker would never look for that job. One that has taken nothing starts over like a new command.
 * Its client cannot have retried it, so 'resend-writes' does not apply.
 */
static enum kw_order_loss_decision decide_pop(struct kw_request *req, const struct kw_mark_report *report) {
    bool is_harmless = req->order.has_reply && has_taken_nothing(req);
    if (!is_harmless) {
        /* A change of the key families may have copied the key without the element, as a migration does. */
        if (req->order.has_reply && req->replay.is_outdated) return KW_LOSS_IN_DOUBT;
        if (may_confirm(req, report)) return KW_LOSS_CONFIRM;
        if (!kw_mark_report_lacks(report, req->order.loss.mark)) return KW_LOSS_IN_DOUBT;
        if (req->order.has_reply && may_be_on_another_shard(req)) return KW_LOSS_IN_DOUBT;
    }
    kw_order_loss_drop_reply(req);
    close_inquiry(req);
    return KW_LOSS_RESEND;
}

/* Only ordinary commands run before their batch has committed. */
enum kw_order_loss_decision kw_order_loss_decide_batched(struct kw_request *req, bool has_lost_node,
                                                         bool client_has_left) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    if (has_lost_node && req->order.has_lost_node) return KW_LOSS_SUSPECT;
    req->order.has_lost_node |= has_lost_node;
    if (kw_request_is_read(req)) return KW_LOSS_RESEND;
    if (!kw_order_loss_may_resend(req, client_has_left, false)) return KW_LOSS_TOO_LATE;
    req->pipeline->worker->stats.resent_writes++;
    return KW_LOSS_RESEND;
}

enum kw_order_loss_decision kw_order_loss_decide(struct kw_request *req, const struct kw_mark_report *report,
                                                 bool client_has_left) {
    KW_ASSERT(req->state == KW_REQ_PARKED && kw_order_loss_is_pending(req));
    if (kw_request_is_read(req)) return decide_read(req, report);
    if (kw_order_loss_is_pop(req)) return decide_pop(req, report);
    uint64_t link_id = req->order.loss.link_id;
    enum kw_order_loss_decision decision = decide_write(req, report, client_has_left);
    if (decision != KW_LOSS_RESEND && decision != KW_LOSS_CONFIRM) stop_later_writes(req, link_id);
    bool is_first_resend = decision == KW_LOSS_RESEND && !req->order.was_resent;
    if (is_first_resend && !kw_request_is_watched_exec(req)) req->pipeline->worker->stats.resent_writes++;
    if (is_first_resend) req->order.was_resent = true;
    return decision;
}
