/*
 * Closes a worker's clients between requests. Running work finishes, waiting work is canceled without data loss, and
 * anything left at the deadline is logged.
 *
 * A client that got MOVING is served until it disconnects or the grace period ends. Any other client is marked as
 * leaving: it may finish its transaction, starts nothing else (session/flow_control.h), and is closed once it has all
 * its replies. So a command that gets no reply has not run.
 *
 * A blocking command is canceled with CLIENT UNBLOCK rather than by closing the link, so the client still gets an
 * element that the node has just popped. Otherwise the connection closes without a reply, as when Redis shuts down.
 */
#include "proxy/drain/clients.h"

#include "base/alloc.h"
#include "base/log.h"
#include "meta/client/meta_client.h"
#include "proxy/batch/scheduler.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/drain/notification.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/txn/scheduler.h"

enum { LAST_CALLS_MS = 1000 }; /* for metadata requests after the deadline; a family change can take an hour */
enum { LINGER_US = 300 * 1000, BORROWED_US = 500 * 1000 };

struct kw_worker_drain {
    struct kw_drain_plan plan;
    uint64_t grace_until_us;
    uint64_t borrowed_until_us; /* a shorter grace period; see kw_flow_control_is_just_borrowed() */
    uint64_t deadline_us;       /* for requests in flight; postponed while any client uses the grace period */
    uint64_t linger_until_us;   /* busy clients can read their last replies until then; see session/session.c */
};

static void on_plan(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker->draining);
    struct kw_worker_drain *drain = ctx;
    kw_free(worker->drain);
    worker->drain = drain;
    worker->draining = drain->plan.exits;
    drain->grace_until_us = kw_worker_now_us(worker) + (uint64_t)drain->plan.grace_s * 1000000;
    drain->borrowed_until_us = kw_worker_now_us(worker) + (drain->plan.grace_s ? BORROWED_US : 0);
    drain->deadline_us = kw_worker_now_us(worker) + (uint64_t)drain->plan.timeout_s * 1000000;
    for (struct kw_session *session = worker->sessions; session; session = session->next) {
        if (session->drain_selected || (session->controls_drain && !drain->plan.exits)) continue;
        session->drain_selected = true;
        session->pipeline.leaving = !kw_drain_notification_send(session, &drain->plan);
    }
    if (!drain->plan.exits) (void)kw_drain_clients_step(worker);
}

void kw_drain_clients_post_plan(struct kw_worker *worker, const struct kw_drain_plan *plan) {
    struct kw_worker_drain *drain = kw_calloc(1, sizeof(*drain));
    drain->plan = *plan;
    if (!kw_mailbox_call(&worker->mailbox, on_plan, drain)) kw_free(drain);
}

/* Returns the client's request that may block forever, or NULL. */
static const struct kw_request *blocked_request(const struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    if (!req || !session->pipeline.order.has_exclusive) return NULL;
    const struct kw_request *first = req->group ? req->group->parts[0] : req;
    return first && first->plan.flags & KW_REQF_UNBOUNDED ? req : NULL;
}

/* Returns true if the client can be closed now. */
static bool is_done(const struct kw_session *session) {
    if (session->pipeline.inflight == 0) return kw_session_output_bytes(session) == 0;

    /* A paused command has not begun, but those before it need their replies. */
    const struct kw_request *oldest = session->pipeline.queue_head;
    if (session->wait_unpause) return !oldest || (session->intake && oldest == session->intake->upload.request);

    const struct kw_request *blocked = blocked_request(session);
    return blocked && !kw_unblock_all(blocked);
}

/* Logs the work that is lost at the deadline. */
static void log_lost_work(struct kw_worker *worker) {
    if (worker->abandoned) {
        kw_log(KW_LOG_WARNING,
               "Shutdown timed out with %u blocking command%s of disconnected clients unresolved. Any elements already "
               "popped for them are lost.",
               worker->abandoned, worker->abandoned == 1 ? "" : "s");
    }
    kw_requeue_abort_all(worker);
}

/* Returns true if the client is following MOVING, or may still finish something; see kw_flow_control_is_leaving(). */
static bool needs_grace(const struct kw_session *session) {
    return session->drain_selected && !session->pipeline.input_closed && !kw_flow_control_is_leaving(session);
}

static uint64_t grace_end_us(const struct kw_worker_drain *drain, const struct kw_session *session) {
    bool only_holds_locks = kw_flow_control_holds_locks(session) && !kw_flow_control_is_in_transaction(session);
    if (only_holds_locks && drain->plan.locks_until_ms) return drain->plan.locks_until_ms * 1000;
    return drain->grace_until_us;
}

/* Ends the grace period if it has expired, and postpones the deadline while a client uses it. */
static void check_grace(struct kw_worker *worker) {
    struct kw_worker_drain *drain = worker->drain;
    uint64_t now_us = kw_worker_now_us(worker);
    unsigned transactions = 0, holders = 0;
    for (struct kw_session *session = worker->sessions; session; session = session->next) {
        if (session->pipeline.leaving && now_us >= drain->borrowed_until_us &&
            kw_flow_control_is_just_borrowed(session))
            session->grace_expired = true;
        if (!needs_grace(session)) continue;
        drain->deadline_us = now_us + (uint64_t)drain->plan.timeout_s * 1000000;
        if (now_us < grace_end_us(drain, session)) continue;
        if (session->pipeline.leaving) ++*(kw_flow_control_is_in_transaction(session) ? &transactions : &holders);
        session->pipeline.leaving = session->grace_expired = true;
    }
    if (transactions && drain->plan.grace_s) {
        kw_log(KW_LOG_WARNING,
               "Closing %u client%s with an unfinished WATCH or MULTI after %us. Some client libraries then retry the "
               "transaction without its WATCH. Raise 'drain-timeout' if transactions take longer.",
               transactions, transactions == 1 ? "" : "s", drain->plan.grace_s);
    }
    if (holders && drain->plan.grace_s) {
        kw_log(KW_LOG_WARNING,
               "Closing %u client%s that may still hold a lock with KEEPALIVE CONNECTION after %us. Such locks expire "
               "with their lease. Raise 'drain-timeout' if clients hold locks for longer.",
               holders, holders == 1 ? "" : "s", drain->plan.grace_s);
    }
}

/* Closes the selected clients that are done, or all that are leaving if `timed_out`. Returns true if any remain. */
static bool close_clients(struct kw_worker *worker, bool timed_out) {
    struct kw_session *next;
    unsigned clients = 0, requests = 0;
    bool remain = false;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!session->drain_selected) continue;
        if (needs_grace(session) || (!timed_out && !is_done(session))) {
            remain = true;
            continue;
        }
        if (session->pipeline.inflight > 0 && timed_out) {
            clients++;
            requests += session->pipeline.inflight;
        }
        session->all_replied = kw_session_output_bytes(session) == 0;
        kw_session_close(session);
    }
    if (requests) {
        kw_log(KW_LOG_WARNING, "%s timed out with %u unanswered request%s from %u client%s.",
               worker->draining ? "Shutdown" : "Drain", requests, requests == 1 ? "" : "s", clients,
               clients == 1 ? "" : "s");
    }
    if (worker->clients.dirty) kw_worker_wake(worker);
    return remain;
}

bool kw_drain_clients_step(struct kw_worker *worker) {
    struct kw_worker_drain *drain = worker->drain;
    uint64_t now_us = kw_worker_now_us(worker);
    check_grace(worker);
    bool timed_out = now_us >= drain->deadline_us;
    if (close_clients(worker, timed_out)) {
        drain->linger_until_us = now_us + LINGER_US;
        return false;
    }
    if (!drain->plan.exits) {
        kw_free(drain);
        worker->drain = NULL;
        return false;
    }
    if (timed_out) kw_txn_scheduler_abandon(worker);
    if (timed_out) kw_batch_scheduler_abandon(worker);
    if (timed_out && worker->leader) kw_meta_client_limit_calls(worker->leader, LAST_CALLS_MS);
    /* Asynchronous requests (visits, jobs) complete soon, and need this worker until then. */
    if (worker->async_count || kw_txn_scheduler_is_busy(worker) || kw_batch_scheduler_is_busy(worker)) return false;
    if (timed_out) log_lost_work(worker);
    bool lingers = worker->clients.lingerers && now_us < drain->linger_until_us;
    return timed_out || (!worker->abandoned && LIST_EMPTY(&worker->requeues) && !lingers);
}
