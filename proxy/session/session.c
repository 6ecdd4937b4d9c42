/*
 * Accepts, reads, writes and closes client connections. intake.c parses the input, and flow_control.c applies
 * backpressure. kw_session_close() drops outstanding replies, while a half-close delivers them first. The close
 * callback frees the session.
 */
#include "proxy/session/session.h"

#include <linux/sockios.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/features.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/request/blocking/blocking_order.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/release.h"
#include "proxy/request/send/send.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/intake.h"
#include "proxy/session/pop_delivery.h"
#include "proxy/session/transaction.h"
#include "proxy/upstream/link.h"

enum {
    /*
     * The initial reply size estimate, which allows 32 requests in flight. With more, a few clients that start with a
     * long pipeline of large values can use hundreds of megabytes.
     */
    INITIAL_REPLY_AVG = 128 * 1024,
    UNBLOCK_GRACE_S = 1,
};

static void free_cold(struct kw_session *session) {
    struct kw_session_cold *cold = session->cold;
    if (!cold) return;
    kw_outq_clear(&cold->pipeline.pushes, session->worker->pool);
    kw_free(cold->origin);
    kw_free(cold->name);
    kw_free(cold->lib_name);
    kw_free(cold->lib_version);
    kw_free(cold);
}

/* The stream's close callback. Frees the session. */
static void on_closed(struct kw_stream *stream) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    struct kw_worker *worker = session->worker;
    KW_ASSERT(session->pipeline.closing && !kw_session_has_unconfirmed_pops(session));
    kw_outq_clear(&session->pipeline.out, worker->pool);
    kw_intake_free(session);
    kw_transaction_discard(session);
    free_cold(session);
    kw_free(session);
}

/* For the worker's lists of open and of lingering sessions. A session is in at most one. */
static void list_add(struct kw_session **list, struct kw_session *session) {
    session->prev = NULL;
    session->next = *list;
    if (*list) (*list)->prev = session;
    *list = session;
}

static void list_remove(struct kw_session **list, struct kw_session *session) {
    KW_ASSERT(session->prev || *list == session);
    *(session->prev ? &session->prev->next : list) = session->next;
    if (session->next) session->next->prev = session->prev;
}

void kw_session_close(struct kw_session *session) {
    if (session->pipeline.closing) return;
    session->pipeline.closing = true;
    struct kw_worker *worker = session->worker;
    if (session->pipeline.is_detached) {
        kw_request_release_all(&session->pipeline);
        kw_session_mark_dirty(session);
        return;
    }
    list_remove(&worker->sessions, session);
    KW_ASSERT(worker->clients.count > 0);
    worker->clients.count--;
    atomic_fetch_sub_explicit(&worker->clients.load, 1, memory_order_relaxed);
    kw_request_release_all(&session->pipeline);
    kw_features.closing(session);
    kw_session_user_logout(session);
    if (session->pipeline.stalls_link) worker->links.recheck_paused = true;
    kw_stream_read(&session->stream, false);
    /* Close the handle at the end of the iteration, because callers may still use the session. */
    kw_session_mark_dirty(session);
}

void kw_session_close_after_reply(struct kw_session *session) {
    session->pipeline.close_after_reply = true;
    kw_session_mark_dirty(session);
}

/* These errors take the place of a lost connection to a single Redis, or of a reply that it would only have delayed. */
static bool cuts_off(struct kw_pipeline *pipeline, const char *error, size_t len) {
    static const char *const codes[] = {"CLUSTERDOWN", "TIMEOUT",  "INDOUBT", "TRYAGAIN",
                                        "NOREPLICAS",  "NOQUORUM", "LOADING"};
    static struct kw_log_limit lines;
    struct kw_session *session = kw_session_of(pipeline);
    enum kw_on_outage rule = session->user->options[KW_USER_ON_OUTAGE];
    if (rule ? rule != KW_ON_OUTAGE_CLOSE : !kw_server_limits(session->worker->server)->closes_on_outage) return false;
    bool is_outage = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(codes); i++) is_outage |= kw_resp_is_error(error, len, codes[i]);
    if (!is_outage) return false;
    kw_session_cold(session)->pipeline.cut_off = true;
    kw_log_limited(&lines, KW_LOG_WARNING, "Closed %s: 'on-outage' replaces this error: %.*s",
                   kw_session_describe(session), (int)kw_resp_line_len(error, len) - 1, error + 1);
    kw_session_close_after_reply(session);
    return true;
}

KW_INLINE size_t kw_session_output_bytes(const struct kw_session *session) {
    return session->pipeline.out.bytes + kw_stream_unsent(&session->stream);
}

/* Returns the worker's shared buffer for the next read from a client. */
static char *read_buffer(struct kw_stream *stream, size_t *size) {
    return kw_worker_read_buffer(KW_CONTAINER_OF(stream, struct kw_session, stream)->worker, size);
}

/* Returns true if the connection closes after the last queued command, so later input is ignored. */
static bool ignores_input(const struct kw_session *session) {
    const struct kw_request *last = session->pipeline.queue_tail;
    return session->pipeline.close_after_reply || (last && last->delivery.closes_client);
}

static void stop_reading(struct kw_session *session) {
    kw_stream_read(&session->stream, false);
    session->paused = true;
    if (!session->stuck_ms) session->stuck_ms = kw_worker_mark_ms(session->worker);
    /* Resume the links that were paused for this client, to avoid a deadlock. */
    if (session->pipeline.stalls_link) session->worker->links.recheck_paused = true;
}

/*
 * Unblocks the last request of a half-closed client. If it has popped an element, the reply is delivered and later
 * requests run. Returns true while a reply is still expected.
 */
static bool unblock_last(struct kw_session *session) {
    struct kw_request *last = session->pipeline.queue_tail;
    if (session->wait_unpause || !kw_flow_control_is_blocked(session) || kw_wait_queue_is_blocked(&session->pipeline))
        return false;
    bool at_node = kw_unblock_all(last);
    /* A command that was just sent may still be waiting for earlier ones. */
    uint32_t age_s = kw_worker_now_s(session->worker) - session->last_s;
    return session->pipeline.queue_head != last || age_s <= (at_node ? 2 * UNBLOCK_GRACE_S : UNBLOCK_GRACE_S);
}

/*
 * Drops a streamed value that EOF has truncated. As in Redis, its command does not run. If the command has already
 * failed, only the discarding of input is canceled.
 */
static void drop_truncated_upload(struct kw_session *session) {
    const struct kw_intake *intake = session->intake;
    if (!intake || !intake->streaming) return;
    size_t received = intake->backlog.bytes;
    if (received > 0 && received >= intake->big_left) return;
    session->wait_unpause = false;
    if (intake->upload.request) kw_request_release_last(&session->pipeline);
    kw_intake_free(session);
}

/*
 * The client has closed its sending side. Replies to everything that was received, and then closes. A blocking command
 * is unblocked. If it has a result, that is delivered. Otherwise, nothing after it runs, as in Redis.
 */
static void on_half_close(struct kw_session *session) {
    if (session->pipeline.closing || session->pipeline.input_closed) return;
    session->pipeline.input_closed = true;
    kw_order_loss_note_disconnect(&session->pipeline);
    session->last_s = kw_worker_now_s(session->worker);
    stop_reading(session);
    drop_truncated_upload(session);
    bool uploads = session->intake && session->intake->streaming; /* the rest of the value has been received */
    if (!uploads && kw_flow_control_is_blocked(session) && !unblock_last(session)) {
        /* As in Redis, the command gets no reply and later ones do not run. */
        if (session->wait_unpause) {
            session->wait_unpause = false;
        } else {
            kw_request_release_last(&session->pipeline);
        }
        kw_intake_free(session);
    }
    kw_session_mark_dirty(session);
}

/* As in Redis, the commands that were received still run. Each later write fails too, which discards their replies. */
static void on_broken(struct kw_session *session) {
    bool has_unsent = session->pipeline.order.parked > 0 || kw_intake_waiting(session);
    /* A write may have to be resent. On a borrowed link, it may instead be suspended forever. */
    has_unsent |= session->pipeline.order.writes > 0 && !session->pipeline.borrows;
    bool is_blocked = session->throttled || kw_flow_control_is_blocked(session);
    if (has_unsent && !is_blocked && !session->pipeline.leaving && !kw_session_has_unconfirmed_pops(session)) {
        kw_outq_clear(&session->pipeline.out, session->worker->pool);
        on_half_close(session);
    } else {
        kw_session_close(session);
    }
}

static void on_end(struct kw_stream *stream, int err) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    if (err == UV_EOF) {
        /* A client may half-close after a pipeline. It still gets all its replies. */
        on_half_close(session);
    } else {
        on_broken(session);
    }
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    struct kw_worker *worker = session->worker;
    kw_session_user_renew_all(worker);
    if (session->pipeline.closing) return;
    session->last_s = kw_worker_now_s(worker);
    worker->stats.bytes_in += len;
    if (KW_UNLIKELY(ignores_input(session))) return;
    worker->clock.received_us = kw_worker_now_us(worker);
    kw_intake_bytes(session, worker->rbuf, 0, len);
    if (session->pipeline.closing || !kw_intake_waiting(session)) return;
    if (!kw_flow_control_is_full(session)) {
        kw_session_resume(session);
    } else if (!kw_flow_control_keeps_reading(session) && !ignores_input(session)) {
        stop_reading(session);
    }
}

void kw_session_resume(struct kw_session *session) {
    if (session->pipeline.closing) return;
    bool full = kw_flow_control_is_full(session);
    if (!full) session->stuck_ms = 0;
    if (!full && kw_intake_waiting(session)) {
        kw_session_mark_dirty(session);
        session->intake_due = true;
        return;
    }
    if (session->pipeline.input_closed) {
        if (!session->pipeline.close_after_reply && !kw_intake_waiting(session)) kw_session_close_after_reply(session);
        return;
    }
    if (!session->paused || (full && !kw_flow_control_keeps_reading(session) && !ignores_input(session))) return;
    session->paused = false;
    kw_stream_read(&session->stream, true);
}

static void on_flushed(struct kw_stream *stream, int status) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    if (session->pipeline.closing) return;
    if (status < 0) on_broken(session);
    session->last_s = session->wrote_s = kw_worker_now_s(session->worker);
    kw_session_mark_dirty(session);
}

/* The TLS handshake is complete, so the certificate can select the user. */
static void on_secured(struct kw_stream *stream) {
    kw_session_user_admit(KW_CONTAINER_OF(stream, struct kw_session, stream));
}

static const struct kw_stream_ops stream_user = {read_buffer, on_read, on_end, on_flushed, on_closed, on_secured};

static struct kw_session *allocate(struct kw_worker *worker) {
    struct kw_session *session = kw_calloc(1, sizeof(*session));
    session->worker = session->pipeline.worker = worker;
    kw_stream_init(&session->stream, &worker->loop, &stream_user);
    return session;
}

struct kw_session *kw_session_new(struct kw_worker *worker, uint64_t id) {
    struct kw_session *session = allocate(worker);
    session->pipeline.id = id;
    kw_session_select(session, 0);
    session->pipeline.reply_avg = INITIAL_REPLY_AVG;
    session->created_s = session->last_s = kw_worker_now_s(worker);
    kw_session_user_logout(session);
    list_add(&worker->sessions, session);
    worker->clients.count++;
    return session;
}

bool kw_session_open(struct kw_session *session, int fd, bool tls) {
    if (kw_stream_open(&session->stream, fd) || (tls && kw_stream_tls_start(&session->stream, KW_TLS_SERVER, NULL))) {
        kw_session_close(session);
        return false;
    }
    struct kw_origin *origin = session->cold ? session->cold->origin : NULL;
    if (origin) kw_stream_tls_set_peer(&session->stream, &origin->peer);
    if (!session->by_unix_socket) {
        uv_tcp_nodelay(&session->stream.tcp, 1);
        unsigned keepalive_s = kw_server_limits(session->worker->server)->tcp_keepalive_s;
        if (keepalive_s) uv_tcp_keepalive(&session->stream.tcp, 1, keepalive_s);
    }
    kw_stream_read(&session->stream, true);
    return true;
}

void kw_session_set_departing(struct kw_session *session, bool departing) {
    session->departing = departing;
    if (!departing) kw_session_resume(session);
}

void kw_session_select(struct kw_session *session, unsigned database) {
    session->pipeline.database = (uint8_t)database;
    session->pipeline.ns = (uint8_t)kw_namespace_number(database);
}

static bool is_drained(const struct kw_session *session) {
    return session->pipeline.out.bytes == 0 && !session->stream.writing &&
           (!session->pipeline.queue_head || kw_pipeline_is_cut_off(&session->pipeline));
}

/* Writes as much output as the kernel accepts. Returns false if the session is closing. */
static bool write_out(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    size_t before = session->pipeline.out.bytes;
    if (!before) return true;
    uint32_t now_s = kw_worker_now_s(worker);
    if (!session->stream.writing) session->wrote_s = now_s; /* all earlier output has been accepted */
    int err = kw_stream_flush(&session->stream, &session->pipeline.out, worker->pool);
    worker->stats.bytes_out += before - session->pipeline.out.bytes;
    if (KW_UNLIKELY(session->checked)) kw_session_user_charge_output(session, before - session->pipeline.out.bytes);
    if (!session->stream.writing) session->last_s = now_s;
    if (err) on_broken(session);
    return !session->pipeline.closing;
}

static void flush(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    if (!write_out(session)) return;
    if (session->pipeline.stalls_link && kw_flow_control_caught_up(session)) {
        session->pipeline.stalls_link = false;
        worker->links.recheck_paused = true;
    }
    bool leaving = KW_UNLIKELY(session->pipeline.leaving) && kw_flow_control_is_leaving(session);
    if ((session->pipeline.close_after_reply || leaving) && is_drained(session)) {
        session->all_replied = true;
        kw_session_close(session);
        return;
    }
    if (session->paused || session->intake) kw_session_resume(session);
}

/* Writes large outputs early, while they are still in the CPU cache. */
static void flush_large(struct kw_worker *worker) {
    for (struct kw_pipeline *pipeline = worker->clients.dirty; pipeline; pipeline = pipeline->dirty_next) {
        if (pipeline->out.bytes >= KW_REF_MIN && !pipeline->closing) write_out(kw_session_of(pipeline));
    }
}

/* ---- Closing */

/*
 * Lingering close. If a client is still sending, close(2) triggers a TCP reset that can discard replies it has not
 * read. So the proxy shuts down only its sending side, then discards input until the client closes or a timeout
 * expires. A lingering session is no longer listed as a client. Worker thread only.
 */

enum { LINGER_S = 2, LINGER_SENDING_S = 5, LINGER_MAX_S = 30, LINGERERS_MAX = 1000 };

/* Returns the size of a socket queue: SIOCOUTQ for unacknowledged bytes, or SIOCINQ for unread ones. */
static int queued(const struct kw_session *session, unsigned long which) {
    int bytes = 0;
    return ioctl(kw_stream_fd(&session->stream), which, &bytes) ? 0 : bytes;
}

static void close_lingerer(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    KW_ASSERT(session->lingering && worker->clients.lingerer_count > 0);
    list_remove(&worker->clients.lingerers, session);
    worker->clients.lingerer_count--;
    if (kw_session_has_unconfirmed_pops(session)) kw_pop_delivery_settle(session);
    kw_stream_close(&session->stream);
}

static void on_lingerer_read(struct kw_stream *stream, size_t len KW_UNUSED) {
    KW_CONTAINER_OF(stream, struct kw_session, stream)->quiet = false;
}

static void on_lingerer_end(struct kw_stream *stream, int err) {
    struct kw_session *session = KW_CONTAINER_OF(stream, struct kw_session, stream);
    session->quiet = false;
    /* EOF alone does not show whether the client has received the reply. */
    if (err != UV_EOF || !kw_session_has_unconfirmed_pops(session)) close_lingerer(session);
}

static const struct kw_stream_ops lingerer = {
    .alloc = read_buffer, .on_read = on_lingerer_read, .on_end = on_lingerer_end, .on_closed = on_closed};

/* Takes over a closed session. Returns false if there is nothing to wait for; the caller then closes the socket. */
static bool begin_linger(struct kw_session *session) {
    KW_ASSERT(session->pipeline.closing && !session->lingering);
    struct kw_worker *worker = session->worker;
    if (worker->stopping || worker->clients.lingerer_count >= LINGERERS_MAX) return false;
    bool sending = session->pipeline.leaving && session->intake; /* a drain interrupted its pipeline */
    if (!sending && queued(session, SIOCOUTQ) == 0 && queued(session, SIOCINQ) == 0) return false;
    /* A client that read its reply and closed would reset on close_notify, which looks like a failed delivery. */
    if (!kw_session_has_unconfirmed_pops(session)) kw_stream_tls_notify_close(&session->stream);
    if (shutdown(kw_stream_fd(&session->stream), SHUT_WR)) return false;
    session->lingering = true;
    session->quiet = false;
    session->last_s = kw_worker_now_s(worker);
    list_add(&worker->clients.lingerers, session);
    worker->clients.lingerer_count++;
    session->stream.ops = &lingerer;
    kw_stream_read(&session->stream, true);
    return true;
}

void kw_session_linger_tick(struct kw_worker *worker) {
    struct kw_session *next;
    for (struct kw_session *session = worker->clients.lingerers; session; session = next) {
        next = session->next;
        uint32_t age_s = kw_worker_now_s(worker) - session->last_s;
        if (kw_session_has_unconfirmed_pops(session) && kw_pop_delivery_is_known(session)) {
            close_lingerer(session);
            continue;
        }
        /* A client that never reads notices only the reset. A drain must still let it finish its pipeline. */
        bool awaits_input = !session->quiet && (session->pipeline.leaving || age_s < LINGER_SENDING_S);
        bool arrived = !awaits_input && queued(session, SIOCOUTQ) == 0;
        if ((arrived && (age_s >= LINGER_S || worker->draining)) || age_s >= LINGER_MAX_S) close_lingerer(session);
        session->quiet = true;
    }
}

void kw_session_linger_stop(struct kw_worker *worker) {
    while (worker->clients.lingerers) close_lingerer(worker->clients.lingerers);
}

static void close_connection(struct kw_session *session) {
    if (kw_stream_is_closing(&session->stream) || session->lingering) return;
    /* If the client is still sending, a plain close could discard its replies. */
    bool unconfirmed = kw_session_has_unconfirmed_pops(session);
    bool drained = session->all_replied || (unconfirmed && kw_session_output_bytes(session) == 0);
    if (drained && (unconfirmed || !session->pipeline.input_closed) && begin_linger(session)) return;
    if (unconfirmed) kw_pop_delivery_settle(session);
    kw_stream_close(&session->stream);
}

/* ---- The event loop */

void kw_session_flush_all(struct kw_worker *worker) {
    struct kw_pipeline *pipeline;
    while ((pipeline = worker->clients.dirty)) {
        struct kw_session *session = kw_session_of(pipeline);
        worker->clients.dirty = pipeline->dirty_next;
        pipeline->dirty = false;
        if (KW_UNLIKELY(pipeline->has_outdated) && !pipeline->closing) kw_features.replay(session);
        if (!session->pipeline.closing && session->intake_due) {
            session->intake_due = false;
            kw_intake_resume(session);
            if (session->pipeline.input_closed && !session->pipeline.closing) drop_truncated_upload(session);
        }
        if (!session->pipeline.closing) flush(session);
        if (session->pipeline.closing && !session->pipeline.dirty) close_connection(session);
    }
}

void kw_session_tick(struct kw_session *session, struct kw_evict *evict) {
    const struct kw_limits *limits = kw_server_limits(session->worker->server);
    uint32_t now_s = kw_worker_now_s(session->worker);
    if (session->pipeline.has_outdated) kw_session_mark_dirty(session); /* a replay may have had to wait */
    if (session->pipeline.out.bytes || session->stream.writing || session->pipeline.held_bytes || session->intake) {
        if (kw_flow_control_over_limit(session)) {
            kw_session_close(session);
            return;
        }
        kw_flow_control_tick(session);
    } else {
        session->over_soft_s = 0;
    }
    kw_flow_control_evict_add(evict, session);
    if (KW_UNLIKELY(session->pipeline.input_closed && session->pipeline.order.has_exclusive) &&
        kw_flow_control_is_blocked(session) && !session->wait_unpause && !unblock_last(session)) {
        /* The node is unresponsive or unavailable. */
        kw_request_release_last(&session->pipeline);
        kw_intake_free(session);
        kw_session_mark_dirty(session);
    }
    if (session->throttled && kw_worker_now_us(session->worker) >= session->cold->throttled_until_us) {
        session->throttled = false;
        kw_session_resume(session);
    }
    /* As in Redis, a client that waits for messages is not idle. */
    bool listens = session->subscribed || session->monitor || session->wait_unpause;
    if (limits->idle_timeout_s && !listens && session->pipeline.inflight == 0 &&
        now_s - session->last_s > limits->idle_timeout_s) {
        kw_log(KW_LOG_VERBOSE, "Closing idle client id=%llu.", (unsigned long long)session->pipeline.id);
        kw_session_close(session);
    }
}

/* ---- State for other modules */

bool kw_session_is_disconnected(const struct kw_session *session) {
    return session->pipeline.closing || kw_stream_at_eof(&session->stream);
}

/* A client of a Unix socket has no address, so Redis shows the path for both ends. */
static union kw_address unix_address(const struct kw_session *session) {
    return (union kw_address){.un = {AF_UNIX, session->worker->server->info.unix_socket}};
}

static union kw_address peer_address(const struct kw_session *session) {
    if (session->cold && session->cold->origin) return session->cold->origin->peer;
    if (session->by_unix_socket) return unix_address(session);
    struct sockaddr_storage addr = kw_stream_peer(&session->stream);
    return kw_address_of(&addr);
}

union kw_address kw_session_local_address(const struct kw_session *session) {
    if (session->cold && session->cold->origin) return session->cold->origin->local;
    if (session->by_unix_socket) return unix_address(session);
    struct sockaddr_storage addr = kw_stream_local(&session->stream);
    return kw_address_of(&addr);
}

void kw_session_peer(const struct kw_session *session, char *out, size_t len) {
    union kw_address addr = peer_address(session);
    kw_address_format(&addr, out, len);
}

const char *kw_session_describe(const struct kw_session *session) {
    static thread_local char text[256];
    char peer[KW_ADDRESS_TEXT_SIZE];
    const char *name = session->cold ? session->cold->name : NULL;
    kw_session_peer(session, peer, sizeof(peer));
    snprintf(text, sizeof(text), "client id=%llu addr=%s%s%.64s", (unsigned long long)session->pipeline.id, peer,
             name ? " name=" : "", name ? name : "");
    return text;
}

void kw_session_local(const struct kw_session *session, char *out, size_t len) {
    union kw_address addr = kw_session_local_address(session);
    kw_address_format(&addr, out, len);
}

struct kw_session_cold *kw_session_cold(struct kw_session *session) {
    if (!session->cold) {
        session->cold = kw_calloc(1, sizeof(*session->cold));
        session->cold->pipeline.watch_slot = -1;
        session->pipeline.cold = &session->cold->pipeline;
    }
    return session->cold;
}

/* Returns true if a reply is partly written or collected, so a push must wait. */
static bool in_reply(const struct kw_session *session) {
    const struct kw_request *head = session->pipeline.queue_head;
    return (head && head->delivery.has_started) || (session->cold && session->pipeline.cold->capture);
}

struct kw_outq *kw_session_push_queue(struct kw_session *session) {
    kw_session_mark_dirty(session);
    return in_reply(session) ? &kw_session_cold(session)->pipeline.pushes : &session->pipeline.out;
}

void kw_session_push(struct kw_session *session, struct kw_outq *frame) {
    kw_outq_splice(kw_session_push_queue(session), frame);
}

struct kw_session *kw_session_find(const struct kw_worker *worker, uint64_t id) {
    struct kw_session *session = worker->sessions;
    while (session && session->pipeline.id != id) session = session->next;
    return session;
}

void kw_session_add_census(struct kw_stats *sum, const struct kw_worker *worker) {
    kw_stats_add(sum, &worker->stats);
    sum->clients += worker->clients.count;
    sum->pool_bytes += kw_pool_bytes(worker->pool);
    for (struct kw_session *s = worker->sessions; s; s = s->next) {
        sum->inflight += s->pipeline.inflight;
        sum->parked += s->pipeline.order.parked;
        sum->blocked += s->pipeline.order.has_exclusive || s->pipeline.blocked || s->wait_unpause;
        sum->tracking += s->pipeline.tracking;
        sum->subscribed += s->subscribed;
        sum->watching += kw_watch_is_open(&s->pipeline);
    }
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next) sum->links++;
    }
}

/* ---- The client, as the lower layers see it */

static struct kw_pipeline *open_detached(struct kw_worker *worker) {
    struct kw_session *session = allocate(worker);
    session->pipeline.is_detached = true;
    session->pipeline.opts_out_of_order = true; /* it has one request, in one slot */
    return &session->pipeline;
}

static void send_detached(struct kw_pipeline *pipeline, struct kw_request *req) {
    KW_ASSERT(pipeline->is_detached && !pipeline->queue_head && req->delivery.is_silent);
    pipeline->queue_head = pipeline->queue_tail = req;
    pipeline->inflight = 1;
    req->pipeline = pipeline;
    kw_request_send(pipeline, req, NULL, 0);
}

static void close_client(struct kw_pipeline *pipeline) {
    kw_session_close(kw_session_of(pipeline));
}

static bool client_has_left(const struct kw_pipeline *pipeline) {
    return pipeline->input_closed ||
           kw_session_is_disconnected(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

static void resume_client(struct kw_pipeline *pipeline) {
    kw_session_resume(kw_session_of(pipeline));
}

static bool client_is_backlogged(const struct kw_pipeline *pipeline) {
    return kw_flow_control_is_backlogged(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

static const char *client_name(const struct kw_pipeline *pipeline) {
    const struct kw_session *session = KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline);
    return session->cold && session->cold->name ? session->cold->name : "";
}

static const char *client_user(const struct kw_pipeline *pipeline) {
    const struct kw_session *session = KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline);
    return session->user ? session->user->name : "";
}

static union kw_address client_address(const struct kw_pipeline *pipeline) {
    return peer_address(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

const struct kw_pipeline_client kw_pipeline_client = {
    .open_detached = open_detached,
    .send_detached = send_detached,
    .close = close_client,
    .cuts_off = cuts_off,
    .is_disconnected = client_has_left,
    .resume = resume_client,
    .is_backlogged = client_is_backlogged,
    .blocked_piece = kw_pop_delivery_piece,
    .reclaim_reply = kw_pop_delivery_reclaim,
    .free_place = kw_blocking_order_free,
    .release_read_buffer = flush_large,
    .name = client_name,
    .user = client_user,
    .address = client_address,
};
