/*
 * The shutdown of a worker. Started work is finished, waiting work is canceled without loss, and anything that is not
 * settled by the deadline is logged.
 *
 * A client is closed once all its requests are answered. A command
 * that blocks is ended by its node (CLIENT UNBLOCK), not by closing the link:
 * if the node has taken an element in that very moment, the client gets it.
 * Otherwise the connection ends without a reply, as it does when one Redis
 * shuts down.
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

/* The client's request that may block for ever; NULL: all its requests end by themselves. */
static const struct kw_request *blocked_request(const struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    if (!req || !session->pipeline.hold) return NULL;
    const struct kw_request *one = req->group ? req->group->parts[0] : req;
    return one && one->flags & KW_REQF_UNBOUNDED ? req : NULL;
}

/* True when the client can be closed now. */
static bool is_done(const struct kw_session *session) {
    if (session->pipeline.inflight == 0) return kw_session_output_bytes(session) == 0;
    if (session->wait_unpause) return true; /* the command has not begun */
    const struct kw_request *blocked = blocked_request(session);
    return blocked && !kw_unblock_all(blocked);
}

/* The time is over: logs what is lost. */
static void give_up(struct kw_worker *worker) {
    if (worker->abandoned) {
        kw_log(KW_LOG_WARNING,
               "Shutdown timed out with %u blocking command%s of disconnected clients unresolved. Any elements already "
               "popped for them are lost.",
               worker->abandoned, worker->abandoned == 1 ? "" : "s");
    }
    kw_put_back_give_up(worker);
}

bool kw_drain_step(struct kw_worker *worker) {
    struct kw_session *next;
    unsigned clients = 0, requests = 0;
    bool late = kw_worker_now_us(worker) >= worker->server->drain_deadline_us;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!late && !is_done(session)) continue;
        if (session->pipeline.inflight > 0 && late) {
            clients++;
            requests += session->pipeline.inflight;
        }
        kw_session_close(session);
    }
    if (requests) {
        kw_log(KW_LOG_WARNING, "Shutdown timed out with %u unanswered request%s from %u client%s.", requests,
               requests == 1 ? "" : "s", clients, clients == 1 ? "" : "s");
    }
    if (late) kw_txn_engine_abandon(worker);
    /* Requests that other threads answer (a visit, a job) are answered soon, and need this worker until then. */
    if (worker->sessions || worker->async_count || kw_txn_engine_is_busy(worker)) return false;
    if (late) give_up(worker);
    return late || (!worker->abandoned && !worker->put_backs);
}
