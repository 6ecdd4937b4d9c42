/*
 * Graceful worker shutdown. Running work finishes, waiting work is canceled without data loss, and anything left at the
 * deadline is logged.
 *
 * A client is closed once it has all its replies. A blocking command is canceled with CLIENT UNBLOCK rather than by
 * closing the link, so the client still gets an element that the node has just popped. Otherwise the connection closes
 * without a reply, as when Redis shuts down.
 */
#include "base/log.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/loop.h"
#include "proxy/request/abandoned.h"
#include "proxy/request/requeue.h"
#include "proxy/session/session.h"
#include "proxy/txn/engine.h"

/* Returns the client's request that may block forever, or NULL. */
static const struct kw_request *blocked_request(const struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    if (!req || !session->pipeline.hold) return NULL;
    const struct kw_request *first = req->group ? req->group->parts[0] : req;
    return first && first->flags & KW_REQF_UNBOUNDED ? req : NULL;
}

/* Returns true if the client can be closed now. */
static bool is_done(const struct kw_session *session) {
    if (session->pipeline.inflight == 0) return kw_session_output_bytes(session) == 0;
    if (session->wait_unpause) return true; /* the command has not begun */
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

bool kw_drain_step(struct kw_worker *worker) {
    struct kw_session *next;
    unsigned clients = 0, requests = 0;
    bool timed_out = kw_worker_now_us(worker) >= worker->server->drain_deadline_us;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!timed_out && !is_done(session)) continue;
        if (session->pipeline.inflight > 0 && timed_out) {
            clients++;
            requests += session->pipeline.inflight;
        }
        kw_session_close(session);
    }
    if (requests) {
        kw_log(KW_LOG_WARNING, "Shutdown timed out with %u unanswered request%s from %u client%s.", requests,
               requests == 1 ? "" : "s", clients, clients == 1 ? "" : "s");
    }
    if (timed_out) kw_txn_engine_abandon(worker);
    /* Asynchronous requests (visits, jobs) complete soon, and need this worker until then. */
    if (worker->sessions || worker->async_count || kw_txn_engine_is_busy(worker)) return false;
    if (timed_out) log_lost_work(worker);
    return timed_out || (!worker->abandoned && !worker->requeues);
}
