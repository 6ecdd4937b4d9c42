/*
 * The life cycle of one backend connection: connect, handshake, write, read and close. A link is created on demand.
 * Every failure leads to kw_link_close(), which retries or fails the requests in flight. The close callback frees the
 * link.
 */
#include "proxy/upstream/link_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "base/resp/wake.h"
#include "base/sm.h"
#include "base/tls/tls.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/script_preload.h"
#include "proxy/upstream/script_seed.h"

enum {
    OUT_CHUNK = 64 * 1024,
    PAUSE_ABOVE = 1024 * 1024, /* bytes of replies that wait for earlier ones */
    BACKOFF_MIN_US = 10 * 1000,
    BACKOFF_MAX_US = 500 * 1000,
    USER_TIMEOUT_MS = 10000, /* after request-timeout, because a busy node also leaves a large request unsent */
    KEEPALIVE_S = 15,
    ANY_IDENTITY = 1, /* of a node that denies CLUSTER MYID */
};

static void check_link(const void *object) {
    const struct kw_link *link = object;
    KW_ASSERT(link->state != KW_LINK_LOGGING_IN || link->login);
    KW_ASSERT(link->state != KW_LINK_READY || !link->login);
    KW_ASSERT(link->state == KW_LINK_CONNECTING || !link->dial);
}

#define BIT(state) KW_SM_BIT(KW_LINK_##state)
static const struct kw_sm link_sm = {
    .next = {[KW_LINK_QUEUED] = BIT(CONNECTING) | BIT(FAILED),
             [KW_LINK_CONNECTING] = BIT(LOGGING_IN) | BIT(READY) | BIT(FAILED),
             [KW_LINK_LOGGING_IN] = BIT(READY) | BIT(CLOSED) | BIT(FAILED),
             [KW_LINK_READY] = BIT(CLOSED) | BIT(FAILED)},
    .invariant = check_link,
};

static void set_state(struct kw_link *link, enum kw_link_state state) {
    KW_SM_MOVE(&link_sm, link, state, state);
}

/* ---- Handshakes */

/*
 * Private links connect and log in a few at a time, in FIFO order. Otherwise, a burst could fill the node's reserve
 * before any of them has checked it (link_login.h). A TLS handshake also takes about 1 ms of the node's only thread, so
 * thousands at once could make it look dead. Shared links never wait. A finished handshake hands its permit to the
 * oldest waiter.
 */

enum { RUNNING_MAX = 8, RUNNING_MAX_TLS = 4 };

/* Returns true if a new link may connect now. Otherwise it is queued until release_permit() returns it. */
static bool acquire_permit(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    bool uses_tls = kw_tls_enabled_for(KW_TLS_NODES);
    if ((link->kind < KW_LINK_SHARED_KINDS && !link->borrower) || (link->kind == KW_LINK_PUSH && !uses_tls))
        return true;
    if (all->running < (uses_tls ? RUNNING_MAX_TLS : RUNNING_MAX)) {
        all->running++;
        link->has_permit = true;
        return true;
    }
    if (TAILQ_EMPTY(&all->waiting)) TAILQ_INIT(&all->waiting);
    TAILQ_INSERT_TAIL(&all->waiting, link, queued_entry);
    return false;
}

/* Call when the link has logged in, completed TLS or is closing. Returns the next link to connect, or NULL. */
static struct kw_link *release_permit(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    struct kw_worker *worker = link->worker;
    if (!link->has_permit) return NULL;
    KW_ASSERT(all->running > 0);
    link->has_permit = false;
    if (kw_link_has_connected(link))
        all->grace_until_us = kw_worker_now_us(worker) + kw_server_limits(worker->server)->connect_timeout_us;
    struct kw_link *next = TAILQ_FIRST(&all->waiting);
    if (next) {
        TAILQ_REMOVE(&all->waiting, next, queued_entry);
        next->has_permit = true;
        set_state(next, KW_LINK_CONNECTING);
    } else {
        all->running--;
    }
    return next;
}

/* ---- Connecting and closing */

static void note_failure(struct kw_node *node, const char *why) {
    uint64_t backoff_us = (uint64_t)BACKOFF_MIN_US << (node->failures < 6 ? node->failures : 6);
    if (backoff_us > BACKOFF_MAX_US) backoff_us = BACKOFF_MAX_US;
    node->failures++;
    node->busy.since_us = 0;
    node->rtt = (struct kw_rtt){0};
    /* Add jitter, so that the workers of all proxies do not reconnect at once. */
    backoff_us -= (uint64_t)random() % (backoff_us / 2);
    node->connect_not_before_us = kw_worker_now_us(node->worker) + backoff_us;
    snprintf(node->last_error, sizeof(node->last_error), "%s", why);
}

static void on_closed(struct kw_stream *stream) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    KW_ASSERT(kw_link_is_closing(link));
    while (link->rejected_setup) {
        struct kw_request *req = link->rejected_setup;
        link->rejected_setup = req->queue_next;
        kw_request_free(link->worker, req);
    }
    kw_outq_clear(&link->out, link->worker->pool);
    kw_outq_clear(&link->push, link->worker->pool);
    kw_script_set_deinit(&link->scripts);
    kw_free(link->login);
    kw_free(link->counts);
    kw_free(link);
}

static void start_connect(struct kw_link *link);

static void set_connect_deadline(struct kw_link *link) {
    link->connect_deadline_us =
        kw_worker_now_us(link->worker) + kw_server_limits(link->worker->server)->connect_timeout_us;
}

/* A queued link has no descriptor yet, and others may have taken the spare ones since it was created. */
static void start_next_handshake(struct kw_link *link) {
    struct kw_link *next = release_permit(link);
    while (next && kw_link_is_dedicated(next) && !kw_link_pool_has_spare_fd(next->node)) {
        struct kw_link *dropped = next;
        next = release_permit(dropped);
        dropped->unwanted = true;
        kw_link_close(dropped, dropped->node->last_error);
    }
    if (!next || kw_link_is_closing(next)) return;
    set_connect_deadline(next);
    start_connect(next);
}

/* After an ordinary close, the kernel keeps sending. A request could then run long after it has been reported lost. */
static void discard_unsent_on_close(const struct kw_link *link) {
    const struct linger reset = {.l_onoff = 1, .l_linger = 0};
    (void)setsockopt(kw_stream_fd(&link->stream), SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
}

static void close_link(struct kw_link *link, enum kw_link_state state, const char *why) {
    struct kw_node *node = link->node;
    if (link->state == KW_LINK_QUEUED) TAILQ_REMOVE(&node->handshakes.waiting, link, queued_entry);
    if (link->dial) kw_dial_cancel(link->dial);
    link->dial = NULL;
    set_state(link, state);
    if (state == KW_LINK_CLOSED && link->head) discard_unsent_on_close(link);
    node->functions.complete = false; /* the node may restart before the next connection */
    if (state == KW_LINK_FAILED && !link->unwanted) {
        note_failure(node, why);
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_NOTICE, "Backend connection to node %s failed: %s.", node->addr, why);
    }
    start_next_handshake(link);
    kw_link_pool_remove(link);
    if (!node->all) { /* a restart would go unnoticed */
        node->module = KW_MODULE_UNKNOWN;
        node->history.disconnected = true;
        kw_script_seed_forget(node);
    }
    kw_link_user.lost(link, why);
    if (link->owner && link->owner->lost) link->owner->lost(link);
    /* The flush at the end of this loop iteration closes the handle. */
    kw_link_mark_dirty(link);
}

void kw_link_close(struct kw_link *link, const char *why) {
    if (!kw_link_is_closing(link)) close_link(link, kw_link_has_connected(link) ? KW_LINK_CLOSED : KW_LINK_FAILED, why);
}

void kw_link_refuse(struct kw_link *link, const char *why) {
    link->unwanted = true;
    close_link(link, KW_LINK_FAILED, why);
}

void kw_link_logged_in(struct kw_link *link) {
    kw_free(link->login);
    link->login = NULL;
    set_state(link, KW_LINK_READY);
    if (link->out.bytes) kw_link_mark_dirty(link);
}

static char *read_buffer(struct kw_stream *stream, size_t *size) {
    return kw_worker_read_buffer(KW_CONTAINER_OF(stream, struct kw_link, stream)->worker, size);
}

static void on_end(struct kw_stream *stream, int err) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (kw_link_is_closing(link)) return;
    link->node->module = KW_MODULE_UNKNOWN;
    link->node->history.disconnected = true;
    kw_link_close(link, err == UV_EOF ? "the node closed the connection" : kw_stream_tls_strerror(stream, err));
    kw_server_refresh_topology(link->worker->server);
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (kw_link_is_closing(link)) return;
    if (KW_UNLIKELY(!link->last_read_us) && kw_link_login_is_refused(link, link->worker->rbuf->data, len)) return;
    link->last_read_us = kw_worker_now_us(link->worker);
    if (!kw_node_busy_matches(link->worker->rbuf->data, len)) link->node->busy.free_us = link->last_read_us;
    if (KW_UNLIKELY(link->login != NULL)) {
        kw_link_login_bytes(link, link->worker->rbuf->data, len);
        if (!link->login) start_next_handshake(link);
        return;
    }
    if (!kw_link_user.received(link, link->worker->rbuf, len)) {
        kw_link_close(link, "the node sent invalid RESP");
        return;
    }
    link->needs_wake = true;
    /* All further durable writes wait for this reply, so the next tick would be too late. */
    if (link->head && link->head->attempt.link_end == link->confirm.sent_end) kw_link_wake(link);
    if (link->head && !kw_link_is_closing(link)) kw_link_check_pause(link);
    if (link->worker->rbuf->refs > 1) kw_pipeline_client.release_read_buffer(link->worker);
}

static void on_flushed(struct kw_stream *stream, int status) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    link->blocked_since_us = 0;
    if (kw_link_is_closing(link)) return;
    if (status < 0) {
        kw_link_close(link, uv_strerror(status));
        return;
    }
    if (link->out.bytes) kw_link_mark_dirty(link);
    if (link->streaming && link->streaming->pipeline) kw_pipeline_client.resume(link->streaming->pipeline);
}

/* With TLS, this runs after the handshake, so a failed or stalled handshake counts as a failed connect. */
static void on_connected(struct kw_stream *stream) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (link->state != KW_LINK_CONNECTING) return;
    set_state(link, link->login ? KW_LINK_LOGGING_IN : KW_LINK_READY);
    link->node->failures = 0;
    link->node->last_error[0] = '\0';
    link->node->memory.last_good = kw_stream_peer(&link->stream); /* fallback if name resolution fails later */
    if (link->login) kw_link_login_start(link);
    if (!link->login || link->stream.tls) start_next_handshake(link); /* TLS alone paces the logins enough */
    if (link->out.bytes) kw_link_mark_dirty(link);
}

static const struct kw_stream_ops stream_user = {read_buffer, on_read, on_end, on_flushed, on_closed, on_connected};

static void on_dialed(void *ctx, int fd, int err) {
    struct kw_link *link = ctx;
    link->dial = NULL;
    if (fd >= 0) err = kw_stream_open_to(&link->stream, fd, KW_TLS_NODES, link->node->host);
    if (err) {
        kw_link_close(link, uv_strerror(err));
        kw_server_refresh_topology(link->worker->server);
    } else if (!kw_stream_tls_in_handshake(&link->stream)) {
        on_connected(&link->stream);
    }
}

static void start_connect(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_CONNECTING && !link->dial);
    struct kw_node *node = link->node;
    struct kw_dial_options options = {.host = node->host,
                                      .port = node->port,
                                      .keepalive_s = KEEPALIVE_S,
                                      .user_timeout_ms =
                                          (unsigned)(kw_request_timeout_us(link->worker) / 1000) + USER_TIMEOUT_MS,
                                      .history = &node->memory};
    link->dial = kw_dial_start(&link->worker->loop, &options, on_dialed, link);
}

int kw_link_set_protocol(struct kw_link *link, int resp) {
    int err = kw_internal_request_send(link, NULL, "HELLO %d", resp);
    if (!err) link->resp = (uint8_t)resp;
    return err;
}

static const bool uses_resp3[] = {
    [KW_LINK_SHARED3] = true,  [KW_LINK_REPLICA3] = true, [KW_LINK_ADMIN3] = true,
    [KW_LINK_DURABLE3] = true, [KW_LINK_TXN3] = true,     [KW_LINK_PUSH] = true,
};

static void on_client_id(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    kw_internal_request_check_reply(link, req, text, len);
    if (text[0] != ':') return;
    link->node_client_id = kw_arg_digits(text + 1, text + len);
    if (link->kind == KW_LINK_PUSH && link->owner && link->owner->ready) link->owner->ready(link);
}

/* Errors are ignored, because nothing can work if these few bytes cannot be allocated. */
static void queue_handshake(struct kw_link *link) {
    static const struct kw_reply_handler id_handler = {.reply = on_client_id, .is_setup = true};
    bool readonly = kw_link_is_replica(link);
    kw_link_login_new(link);
    if (uses_resp3[link->kind]) kw_link_set_protocol(link, 3);
    if (readonly) kw_internal_request_send(link, &kw_setup_reply, "READONLY");
    if (link->kind >= KW_LINK_SHARED_KINDS) kw_internal_request_send(link, &id_handler, "CLIENT ID");
    if (link->kind != KW_LINK_PUSH && !kw_link_is_admin(link)) kw_key_locks_restrict(link);
    if (readonly || link->kind == KW_LINK_PUSH || kw_link_is_admin(link)) {
        link->locks.module = KW_MODULE_ABSENT;
    } else {
        kw_key_locks_probe(link);
        kw_node_history_refresh(link);
    }
}

struct kw_link *kw_link_new(struct kw_node *node, enum kw_link_kind kind, uint64_t borrower) {
    KW_ASSERT(kind <= KW_LINK_PUSH);
    struct kw_worker *worker = node->worker;
    struct kw_link *link = kw_calloc(1, sizeof(*link));
    link->worker = worker;
    link->node = node;
    link->kind = kind;
    link->borrower = borrower;
    link->resp = 2;
    set_connect_deadline(link);
    kw_stream_init(&link->stream, &worker->loop, &stream_user);
    if (acquire_permit(link)) {
        set_state(link, KW_LINK_CONNECTING);
        start_connect(link);
    }
    link->next = node->all;
    if (node->all) node->all->prev = link;
    node->all = link;
    queue_handshake(link);
    return link;
}

/* ---- Sending */

KW_INLINE void kw_link_mark_dirty(struct kw_link *link) {
    if (link->dirty) return;
    link->dirty = true;
    link->dirty_next = link->worker->links.dirty;
    link->worker->links.dirty = link;
}

void kw_link_flush_all(struct kw_worker *worker) {
    struct kw_link *link;
    while ((link = worker->links.dirty)) {
        worker->links.dirty = link->dirty_next;
        link->dirty = false;
        if (kw_link_is_closing(link)) {
            if (!kw_stream_is_closing(&link->stream)) kw_stream_close(&link->stream);
            continue;
        }
        if (link->state != KW_LINK_READY) continue;
        if (KW_UNLIKELY(link->confirm.due_us | link->confirm.sent_us) && !kw_replica_acks_flush(link)) continue;
        if (link->out.bytes && !link->stream.writing) link->needs_wake = false;
        int err = kw_stream_flush(&link->stream, &link->out, worker->pool);
        if (link->stream.writing && !link->blocked_since_us) link->blocked_since_us = kw_worker_now_us(worker);
        if (err) {
            kw_link_close(link, uv_strerror(err));
        } else if (link->streaming && link->streaming->pipeline && !link->stream.writing) {
            kw_pipeline_client.resume(link->streaming->pipeline);
        }
    }
}

void kw_link_wake(struct kw_link *link) {
    bool is_uploading = link->tail && link->tail->attempt.link_end == UINT64_MAX;
    if (!link->needs_wake || link->state != KW_LINK_READY || link->stream.writing || is_uploading) return;
    if (!link->out.bytes || kw_link_sent_offset(link) == link->confirm.sent_end) {
        link->needs_wake = false;
        (void)kw_stream_write(&link->stream, KW_RESP_WAKE, strlen(KW_RESP_WAKE)); /* the next read reports an error */
    } else if (link->confirm.sent_us) {
        /* The last write may have ended within a command of the next batch, so send the rest of that batch instead. */
        link->confirm.sent_end = link->enqueued;
        kw_link_mark_dirty(link);
    }
}

uint64_t kw_link_sent_offset(const struct kw_link *link) {
    /* Bytes that libuv still holds may be partly written, so they count as sent. */
    return kw_link_has_connected(link) && !link->login ? link->enqueued - link->out.bytes : 0;
}

static KW_INLINE void fifo_push(struct kw_link *link, struct kw_request *req) {
    req->attempt.link = link;
    req->attempt.link_next = NULL;
    if (link->tail) {
        link->tail->attempt.link_next = req;
    } else {
        link->head = req;
    }
    link->tail = req;
    link->worker->links.awaited++;
    req->attempt.sent_us = kw_worker_now_us(link->worker);
}

KW_INLINE struct kw_request *kw_link_pop(struct kw_link *link) {
    struct kw_request *req = link->head;
    link->head = req->attempt.link_next;
    if (!link->head) {
        link->tail = NULL;
        link->repeated = 0;
    }
    link->worker->links.awaited--;
    req->attempt.link_next = NULL;
    kw_request_prefetch(link->head);
    return req;
}

/* Resets the request's reply state, which may still hold an earlier rejection. */
static KW_INLINE void expect_reply(struct kw_link *link, struct kw_request *req) {
    if (KW_UNLIKELY(req->reply.bytes > 0)) kw_request_clear_reply(link->worker, req);
    req->reply_type = 0;
    req->attempt.skip = req->plan.skipped_replies;
    req->attempt.has_queue_error = false;
}

void kw_link_await(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(link->streaming == req);
    expect_reply(link, req);
    req->attempt.link_end = UINT64_MAX; /* incomplete until kw_private_link_upload_sent() */
    fifo_push(link, req);
}

void kw_link_abandon(struct kw_link *link) {
    link->unwanted = true;
    kw_link_close(link, "the client disconnected");
}

/* Makes the bytes that were just copied to link->out the request's frame, so that it can be resent. */
static KW_INLINE void share_frame(struct kw_link *link, struct kw_request *req, const char *copy, size_t len) {
    struct kw_chunk *chunk = link->out.tail->chunk;
    req->frame.chunk = kw_chunk_ref(chunk);
    req->frame.off = (size_t)(copy - chunk->data);
    req->frame.len = len;
}

/* Puts a request in flight whose last `len` bytes were just queued. Returns 0. */
static KW_INLINE int end_send(struct kw_link *link, struct kw_request *req, size_t len) {
    link->enqueued += len;
    req->attempt.link_end = link->enqueued;
    fifo_push(link, req);
    kw_link_mark_dirty(link);
    return 0;
}

int kw_link_send_internal(struct kw_link *link, const struct kw_reply_handler *handler, const char *bytes, size_t len) {
    static const struct kw_reply_handler default_handler = {.reply = kw_internal_request_check_reply};
    const char *copy = len ? kw_outq_copy_try(&link->out, link->worker->pool, bytes, len, OUT_CHUNK) : bytes;
    if (!copy) return KW_ENOMEM;
    struct kw_request *req = kw_request_new(link->worker);
    req->plan.flags = KW_REQF_INTERNAL;
    req->internal.handler = handler ? handler : &default_handler;
    if (req->internal.handler->is_setup) share_frame(link, req, copy, len);
    kw_request_set_state(req, KW_REQ_INFLIGHT);
    return end_send(link, req, len);
}

KW_NOINLINE int kw_link_send_asking(struct kw_link *link, const struct kw_request *req) {
    static const char asking[] = "*1\r\n$6\r\nASKING\r\n";
    return req->attempt.asking ? kw_link_send_internal(link, NULL, asking, sizeof(asking) - 1) : 0;
}

/* A node that is running a long script rejects the switch. The next request then sends it again. */
static void on_touch_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (kw_node_busy_matches(text, len)) link->touch = KW_TOUCH_UNKNOWN;
}

KW_NOINLINE int kw_link_set_no_touch(struct kw_link *link, bool no_touch) {
    static const struct kw_reply_handler handler = {.reply = on_touch_reply};
    uint8_t wanted = no_touch ? KW_TOUCH_DISABLED : KW_TOUCH_DEFAULT;
    if (link->touch == wanted) return 0;
    int err = kw_internal_request_send(link, &handler, "CLIENT NO-TOUCH %s", no_touch ? "ON" : "OFF");
    if (!err) link->touch = wanted;
    return err;
}

int kw_link_send_untracked(struct kw_link *link, const char *bytes, size_t len) {
    if (!kw_outq_copy_try(&link->out, link->worker->pool, bytes, len, OUT_CHUNK)) return KW_ENOMEM;
    link->enqueued += len;
    kw_link_mark_dirty(link);
    return 0;
}

/*
 * Queues a frame without its first `skip` and its last `cut` bytes. Large pieces are queued by reference, because it
 * may be resent.
 */
static KW_NOINLINE int queue_frame(struct kw_link *link, const struct kw_frame *frame, size_t skip, size_t cut) {
    struct kw_pool *pool = link->worker->pool;
    size_t left = kw_frame_bytes(frame) - skip - cut;
    int err = 0;
    if (frame->chunk) {
        size_t off = frame->off + skip, len = frame->len - skip < left ? frame->len - skip : left;
        skip = 0;
        left -= len;
        if (len >= KW_REF_MIN) {
            err = kw_outq_ref_try(&link->out, pool, frame->chunk, off, len);
        } else if (!kw_outq_copy_try(&link->out, pool, frame->chunk->data + off, len, OUT_CHUNK)) {
            err = KW_ENOMEM;
        }
    }
    for (struct kw_seg *seg = frame->rest.head; seg && left && !err; seg = seg->next, skip = 0) {
        size_t len = seg->len - skip < left ? seg->len - skip : left;
        left -= len;
        err = kw_outq_ref_try(&link->out, pool, seg->chunk, seg->off + skip, len);
    }
    return err;
}

int kw_link_queue_prefixed(struct kw_link *link, const struct kw_frame *frame, const struct kw_arg *prefix) {
    char head[KW_RESP_HEADER_MAX + KW_LINK_PREFIX_MAX];
    const char *bytes = kw_frame_head(frame).data;
    KW_ASSERT(bytes);
    size_t argc = 0, at = 1;
    for (; bytes[at] != '\r'; at++) argc = argc * 10 + (size_t)(bytes[at] - '0');
    size_t skip = at + 2, len = kw_str_format_resp_header(head, '*', argc + 1);
    KW_ASSERT(len + prefix->len <= sizeof(head));
    memcpy(head + len, prefix->data, prefix->len);
    len += prefix->len;
    if (!kw_outq_copy_try(&link->out, link->worker->pool, head, len, OUT_CHUNK) || queue_frame(link, frame, skip, 0)) {
        kw_link_close(link, "out of memory");
        return KW_ENOMEM;
    }
    link->enqueued += len + kw_frame_bytes(frame) - skip;
    return 0;
}

static uint32_t identity_of(const char *node_id) {
    char digits[8 + 1] = "";
    memcpy(digits, node_id, sizeof(digits) - 1);
    return (uint32_t)strtoul(digits, NULL, 16) | (ANY_IDENTITY + 1);
}

static void on_node_id(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (kw_resp_is_error(text, len, "BUSY") || kw_resp_is_error(text, len, "LOADING")) return;
    bool valid = text[0] == '$' && len >= KW_TOPO_ID_LEN + 2;
    link->identity = valid ? identity_of(text + len - KW_TOPO_ID_LEN - 2) : ANY_IDENTITY;
}

static int identify_node(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_node_id};
    return link->identity ? 0 : kw_internal_request_send(link, &handler, "CLUSTER MYID");
}

bool kw_link_reaches(struct kw_link *link, const char *node_id) {
    if (link->identity == ANY_IDENTITY || link->identity == identity_of(node_id)) return true;
    link->identity = 0; /* ask again, because CLUSTER RESET changes the ID and keeps the connection */
    return false;
}

/* Handles uncommon prerequisites: scripts, subscriber counts, CLIENT TRACKING and WAIT. Returns 0 or KW_ENOMEM. */
static KW_NOINLINE int prepare(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    if (req->plan.flags & KW_REQF_DURABLE && kw_node_history_begin_write(link)) return KW_ENOMEM;
    if (req->plan.flags & KW_REQF_RUNS_SCRIPTS && !req->attempt.is_bundled)
        kw_script_preload_prepare(link, req, bytes, len);
    if (req->plan.flags & KW_REQF_PUBLISH && kw_features.publishing(link, req, bytes, len)) return KW_ENOMEM;
    bool probes = req->plan.flags & KW_REQF_PROBE || (req->plan.flags & KW_REQF_RUN && !link->run);
    if (probes && kw_node_history_probe(link)) return KW_ENOMEM;
    if (req->plan.flags & KW_REQF_RUN && req->plan.flags & KW_REQF_SHARD && identify_node(link)) return KW_ENOMEM;
    if (req->plan.flags & KW_REQF_DURABLE && link->kind < KW_LINK_SHARED_KINDS)
        kw_replica_acks_schedule(link, req->start_us, req->plan.replicas);
    /* A broadcast part (INFO) may time out before earlier requests; see can_stop_scan() in request/expiry.c. */
    if (req->plan.flags & KW_REQF_ANY_SLOT) link->repeated++;
    return req->plan.flags & KW_REQF_TRACKING ? kw_features.tracking_send(link, req, bytes, len) : 0;
}

/* Queues the commands that go in front of a request. Returns 0 or KW_ENOMEM. */
static KW_INLINE int begin_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    const uint32_t special = KW_REQF_RUNS_SCRIPTS | KW_REQF_ANY_SLOT | KW_REQF_TRACKING | KW_REQF_RUN |
                             KW_REQF_DURABLE | KW_REQF_PROBE | KW_REQF_PUBLISH;
    expect_reply(link, req);
    bool no_touch = req->pipeline && req->pipeline->no_touch;
    if (KW_UNLIKELY(no_touch || link->touch) && kw_link_set_no_touch(link, no_touch)) return KW_ENOMEM;
    if (KW_UNLIKELY(req->plan.flags & special) && prepare(link, req, bytes, len)) return KW_ENOMEM;
    return KW_UNLIKELY(req->attempt.asking) && !req->attempt.is_bundled ? kw_link_send_asking(link, req) : 0;
}

int kw_link_send_prefixed(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len,
                          const struct kw_arg *prefix) {
    if (begin_send(link, req, bytes, len)) return KW_ENOMEM;
    if (bytes && kw_request_copy_frame(link->worker, req, bytes, len)) return KW_ENOMEM;
    return kw_link_queue_prefixed(link, &req->frame, prefix) ? KW_ENOMEM : end_send(link, req, 0);
}

int kw_link_send_with_ending(struct kw_link *link, struct kw_request *req, size_t replaced, struct kw_arg ending) {
    KW_ASSERT(kw_frame_bytes(&req->frame) > replaced);
    if (begin_send(link, req, NULL, 0)) return KW_ENOMEM;
    if (queue_frame(link, &req->frame, 0, replaced) ||
        !kw_outq_copy_try(&link->out, link->worker->pool, ending.data, ending.len, OUT_CHUNK)) {
        kw_link_close(link, "out of memory");
        return KW_ENOMEM;
    }
    return end_send(link, req, kw_frame_bytes(&req->frame) - replaced + ending.len);
}

KW_INLINE int kw_link_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_worker *worker = link->worker;
    if (begin_send(link, req, bytes, len)) return KW_ENOMEM;
    if (KW_LIKELY(bytes != NULL)) {
        char *copy = kw_outq_copy_try(&link->out, worker->pool, bytes, len, OUT_CHUNK);
        if (!copy) return KW_ENOMEM;
        share_frame(link, req, copy, len);
    } else {
        len = kw_frame_bytes(&req->frame);
        if (queue_frame(link, &req->frame, 0, 0)) {
            /* Part of the frame may be queued, so the link is unusable. */
            kw_link_close(link, "out of memory");
            return KW_ENOMEM;
        }
    }
    return end_send(link, req, len);
}

int kw_link_send_bytes(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len) {
    KW_ASSERT(link->kind == KW_LINK_PRIVATE);
    int err = kw_outq_add_try(&link->out, link->worker->pool, chunk, off, len);
    if (!err) link->enqueued += len;
    return err;
}

static bool only_one_client(const struct kw_link *link) {
    const struct kw_pipeline *pipeline = link->head->pipeline;
    for (const struct kw_request *req = link->head; req; req = req->attempt.link_next) {
        if (req->pipeline != pipeline) return false;
    }
    return true;
}

/* Returns true if the client whose reply is next has so much unread output that the link should pause. */
static bool client_is_backlogged(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    const struct kw_pipeline *pipeline = req->pipeline;
    if (!pipeline) return false;
    if (pipeline->queue_head == req) return kw_pipeline_client.is_backlogged(pipeline);
    /* This reply waits for earlier ones. They must use another link, or the pause would deadlock. */
    const struct kw_request *first = pipeline->queue_head;
    return pipeline->held_bytes > PAUSE_ABOVE && first && !first->group && first->attempt.link &&
           first->attempt.link != link;
}

void kw_link_check_pause(struct kw_link *link) {
    bool pause = link->head && !kw_link_is_closing(link) && client_is_backlogged(link) && only_one_client(link) &&
                 !(link->owner && link->owner->pushed);
    if (pause) link->head->pipeline->stalls_link = true;
    if (pause == link->paused) return;
    link->paused = pause;
    link->worker->routes.seq++;
    if (kw_link_is_closing(link)) return;
    if (!pause) link->resumed_us = kw_worker_now_us(link->worker);
    kw_stream_read(&link->stream, !pause);
}

const struct kw_request *kw_link_first_work(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    while (req && (req->plan.flags & (KW_REQF_INTERNAL | KW_REQF_SCRIPT)) == KW_REQF_INTERNAL)
        req = req->attempt.link_next;
    return req;
}

bool kw_link_awaits(const struct kw_link *link, const struct kw_request *req) {
    const struct kw_request *at = link->head;
    while (at && at != req) at = at->attempt.link_next;
    return at != NULL;
}

/* Measures from the last read, from when the first request was sent, or from `resumed_us`, whichever is latest. */
uint64_t kw_link_stalled_us(const struct kw_link *link, uint64_t now_us) {
    uint64_t since_us =
        link->last_read_us > link->head->attempt.sent_us ? link->last_read_us : link->head->attempt.sent_us;
    if (since_us < link->resumed_us) since_us = link->resumed_us;
    return now_us > since_us ? now_us - since_us : 0;
}
