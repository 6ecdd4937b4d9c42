/* Keeps lingering sessions in worker->clients.lingerers, newest first, and polls their kernel queues on each tick. */
#include "proxy/session/linger.h"

#include <linux/sockios.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "proxy/blocking/delivery.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"

enum { LINGER_S = 2, LINGER_MAX_S = 30, LINGERERS_MAX = 1000 };

/* Returns the size of a socket queue: SIOCOUTQ for unacknowledged bytes, or SIOCINQ for unread ones. */
static int queued(const struct kw_session *session, unsigned long which) {
    int bytes = 0;
    return ioctl(kw_stream_fd(&session->stream), which, &bytes) ? 0 : bytes;
}

static void close_lingerer(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    kw_session_list_remove(&worker->clients.lingerers, session);
    worker->clients.lingerer_count--;
    if (kw_delivery_pending(session)) kw_delivery_settle(session);
    kw_stream_close(&session->stream);
}

static void on_read(struct kw_stream *stream, size_t len KW_UNUSED) {
    KW_CONTAINER_OF(stream, struct kw_session, stream)->quiet = false;
}

static void on_end(struct kw_stream *stream, int err) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    session->quiet = false;
    /* EOF alone does not show whether the client has received the reply. */
    if (err != UV_EOF || !kw_delivery_pending(session)) close_lingerer(session);
}

static const struct kw_stream_ops lingerer = {
    .alloc = kw_session_read_buffer, .on_read = on_read, .on_end = on_end, .on_closed = kw_session_closed};

bool kw_linger_begin(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    if (worker->stopping || worker->clients.lingerer_count >= LINGERERS_MAX) return false;
    bool sending = session->pipeline.leaving && session->intake; /* a drain interrupted its pipeline */
    if (!sending && queued(session, SIOCOUTQ) == 0 && queued(session, SIOCINQ) == 0) return false;
    /* A client that read its reply and closed would reset on close_notify, which looks like a failed delivery. */
    if (!kw_delivery_pending(session)) kw_stream_notify_close(&session->stream);
    if (shutdown(kw_stream_fd(&session->stream), SHUT_WR)) return false;
    session->lingering = true;
    session->quiet = false;
    session->last_s = kw_worker_now_s(worker);
    kw_session_list_add(&worker->clients.lingerers, session);
    worker->clients.lingerer_count++;
    session->stream.ops = &lingerer;
    kw_stream_read(&session->stream, true);
    return true;
}

void kw_linger_tick(struct kw_worker *worker) {
    struct kw_session *next;
    for (struct kw_session *session = worker->clients.lingerers; session; session = next) {
        next = session->next;
        uint32_t age_s = kw_worker_now_s(worker) - session->last_s;
        if (kw_delivery_pending(session) && kw_delivery_is_known(session)) {
            close_lingerer(session);
            continue;
        }
        bool arrived = session->quiet && queued(session, SIOCOUTQ) == 0;
        if ((arrived && (age_s >= LINGER_S || worker->draining)) || age_s >= LINGER_MAX_S) close_lingerer(session);
        session->quiet = true;
    }
}

void kw_linger_stop(struct kw_worker *worker) {
    while (worker->clients.lingerers) close_lingerer(worker->clients.lingerers);
}
