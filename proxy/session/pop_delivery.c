/* Stores reply copies as requests in session->cold->unconfirmed, newest first, and polls the socket for the outcome. */
#include "proxy/session/pop_delivery.h"

#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/session/session.h"

static struct kw_request *add_copy(const struct kw_request *req) {
    struct kw_session *session = kw_session_of(req->pipeline);
    struct kw_worker *worker = session->worker;
    struct kw_request *copy = kw_request_new(worker);
    copy->plan.cmd = req->plan.cmd;
    copy->plan.durability = req->plan.durability;
    if (req->state == KW_REQ_REPLICATING)
        copy->plan.ns = req->plan.ns; /* the reply already has the client's key name */
    if (req->frame.chunk && !req->frame.rest.bytes) {
        copy->frame = req->frame;
        kw_chunk_ref(copy->frame.chunk);
    }
    struct kw_session_cold *cold = kw_session_cold(session);
    copy->queue_next = cold->unconfirmed;
    cold->unconfirmed = copy;
    worker->abandoned++; /* keeps the worker running until this is resolved */
    return copy;
}

void kw_pop_delivery_piece(struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len, bool first) {
    struct kw_session *session = kw_session_of(req->pipeline);
    if (first) {
        session->tracks_delivery = req->reply_type != '-' && kw_unblock_can_requeue(req) &&
                                   (session->pipeline.input_closed || kw_session_is_disconnected(session));
        if (session->tracks_delivery) add_copy(req);
    }
    if (!session->tracks_delivery) return;
    /* If the copy fails, undelivered elements are lost, as with a single Redis. */
    struct kw_request *copy = session->cold->unconfirmed;
    if (kw_outq_add_try(&copy->reply, session->worker->pool, chunk, off, len)) session->tracks_delivery = false;
}

bool kw_pop_delivery_reclaim(struct kw_request *req) {
    struct kw_session *session = kw_session_of(req->pipeline);
    /* A durable reply is copied only once it is complete. */
    if (req->attempt.is_sealed || !session->tracks_delivery) return !req->delivery.has_started;
    session->tracks_delivery = false;
    kw_outq_clear(&req->reply, session->worker->pool);
    kw_outq_splice(&req->reply, &session->cold->unconfirmed->reply);
    return true;
}

/* Returns true if the peer has acknowledged all data. A reset acknowledges nothing. */
static bool all_acked(int fd) {
    int bytes = 0;
    return ioctl(fd, SIOCOUTQ, &bytes) == 0 && bytes == 0;
}

bool kw_pop_delivery_is_known(const struct kw_session *session) {
    int fd = kw_stream_fd(&session->stream);
    struct tcp_info info = {0};
    socklen_t size = sizeof(info);
    if (fd < 0 || all_acked(fd)) return true;
    /* The queue of a Unix socket empties when the client reads it, or closes without doing so, which sets SO_ERROR. */
    if (session->by_unix_socket) return false;
    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) || info.tcpi_state == TCP_CLOSE;
}

static bool is_delivered(const struct kw_session *session) {
    int fd = kw_stream_fd(&session->stream), error = 0;
    socklen_t size = sizeof(error);
    if (fd < 0 || kw_session_output_bytes(session) > 0) return false;
    return getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) == 0 && error == 0 && all_acked(fd);
}

void kw_pop_delivery_settle(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    bool delivered = is_delivered(session);
    struct kw_request *copy;
    while ((copy = session->cold->unconfirmed)) {
        session->cold->unconfirmed = copy->queue_next;
        copy->queue_next = NULL;
        KW_ASSERT(worker->abandoned > 0);
        worker->abandoned--;
        if (!delivered && !worker->stopping) kw_requeue_popped(worker, copy, copy->plan.ns);
        kw_request_free(worker, copy);
    }
}
