/*
 * The TLS layer of a stream. libuv signals readability, and OpenSSL reads through a custom BIO. Writes never block
 * OpenSSL, because libuv queues any part of a record that the kernel does not accept. No call has to be retried, and
 * reads never wait for writes. A flush stops at the first queued record.
 *
 * The BIO hides EOF from OpenSSL, which treats EOF without close_notify as fatal. A client that half-closes must still
 * get its replies, and RESP framing detects truncation anyway.
 *
 * A handshake costs milliseconds of CPU time. When thousands of clients connect at once, they wait in line, so that the
 * thread keeps serving its other connections. The handshake timeout starts again when a client's turn comes.
 *
 * The timer first enforces the handshake timeout. Later it delivers data that OpenSSL has read ahead, for which the
 * socket raises no event. Its close callback frees the layer.
 */
#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/net/stream_internal.h"

enum {
    RECORD_MAX = SSL3_RT_MAX_PLAIN_LENGTH,
    RECORDS_PER_ITERATION = 64,     /* per direction, for fairness between connections */
    CONTROL_BYTES_MAX = 256 * 1024, /* bytes */
    ALLOC_RETRY_MS = 10,
    ITERATION_MS = 5, /* an event loop iteration that has taken this long starts no more handshakes */
};

struct kw_stream_tls {
    struct kw_stream *stream; /* borrowed until it is closed */
    SSL *ssl;                 /* owned */
    int fd;
    union kw_address peer; /* saved for the log, because a reset makes it unavailable */
    uv_timer_t timer;
    uint64_t timeout_ms;
    TAILQ_ENTRY(kw_stream_tls) place; /* in `line` */
    bool in_line;
    struct kw_str early;        /* owned; data written before the handshake completed */
    struct kw_str why;          /* owned; the TLS error, if `read_status` is UV_EPROTO */
    bool handshake_cut_off;     /* the connection ended during the handshake, without a TLS error */
    size_t control_bytes;       /* handshake and alert bytes queued since the kernel last kept up */
    unsigned reads_left;        /* recv() budget for this iteration; 0 once the socket is drained */
    int recv_error, send_error; /* socket errors as libuv codes, or 0 */
    int read_status;            /* the error for `on_end`; 0 while more input may arrive */
    bool secured;               /* the handshake is done */
    bool reading;
    bool in_write;     /* inside SSL_write */
    bool more_follows; /* another record follows immediately */
};

/* Accepted connections whose first message has arrived, oldest first. Only the first one's timer is running. */
static thread_local TAILQ_HEAD(, kw_stream_tls) line;

/* ---- the BIO ---- */

static int bio_read(BIO *bio, char *into, size_t size, size_t *got) {
    struct kw_stream_tls *tls = BIO_get_data(bio);
    BIO_set_retry_read(bio);
    if (tls->reads_left == 0 || tls->recv_error) return 0;
    ssize_t count = recv(tls->fd, into, size, 0);
    tls->reads_left = count == (ssize_t)size ? tls->reads_left - 1 : 0;
    if (count == 0) tls->recv_error = UV_EOF;
    if (count < 0 && errno != EAGAIN && errno != EINTR) tls->recv_error = uv_translate_sys_error(errno);
    if (count <= 0) return 0;
    BIO_clear_retry_flags(bio);
    *got = (size_t)count;
    return 1;
}

static int send_or_queue(struct kw_stream_tls *tls, const char *bytes, size_t len) {
    size_t sent = 0;
    if (kw_stream_unsent(tls->stream) == 0) {
        ssize_t count = send(tls->fd, bytes, len, MSG_NOSIGNAL | (tls->more_follows ? MSG_MORE : 0));
        if (KW_LIKELY(count == (ssize_t)len)) return 0;
        if (count < 0 && errno != EAGAIN && errno != EINTR) return uv_translate_sys_error(errno);
        if (count > 0) sent = (size_t)count;
        tls->control_bytes = 0;
    }
    /* Bound the memory used by a peer that keeps triggering alerts without reading them. */
    if (!tls->in_write) tls->control_bytes += len;
    if (tls->control_bytes > CONTROL_BYTES_MAX) return tls->recv_error = UV_ECONNABORTED;
    return kw_stream_write_raw(tls->stream, bytes + sent, len - sent);
}

/* Never fails, so that the peer's final input, especially an explanatory alert, can still be read. */
static int bio_write(BIO *bio, const char *bytes, size_t len, size_t *wrote) {
    struct kw_stream_tls *tls = BIO_get_data(bio);
    if (!tls->send_error) tls->send_error = send_or_queue(tls, bytes, len);
    *wrote = len;
    return 1;
}

static long bio_control(BIO *bio KW_UNUSED, int command, long number KW_UNUSED, void *pointer KW_UNUSED) {
    return command == BIO_CTRL_FLUSH;
}

static BIO_METHOD *bio_method;

static void bio_method_init(void) {
    bio_method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "kw_stream");
    KW_ASSERT(bio_method);
    BIO_meth_set_read_ex(bio_method, bio_read);
    BIO_meth_set_write_ex(bio_method, bio_write);
    BIO_meth_set_ctrl(bio_method, bio_control);
}

/* ---- failures ---- */

static void fail(struct kw_stream_tls *tls, const char *reason) {
    long verified = SSL_get_verify_result(tls->ssl);
    if (tls->read_status == UV_EPROTO) return;
    tls->read_status = UV_EPROTO;
    kw_str_printf(&tls->why, "TLS: %s", reason);
    if (verified != X509_V_OK && SSL_get_verify_mode(tls->ssl) != SSL_VERIFY_NONE) {
        kw_str_printf(&tls->why, ": %s", X509_verify_cert_error_string(verified));
    }
}

/* Handles an OpenSSL call that returned no data. Sets `read_status` unless it merely needs more input. */
static void check_ssl_error(struct kw_stream_tls *tls, int result) {
    switch (SSL_get_error(tls->ssl, result)) {
    case SSL_ERROR_WANT_READ: tls->read_status = tls->recv_error; break;
    case SSL_ERROR_ZERO_RETURN: tls->read_status = UV_EOF; break;
    default: fail(tls, kw_tls_reason());
    }
}

/* Counts a failed handshake. Logs only accepted connections; the dialer reports outgoing ones with more context. */
static void handshake_failed(struct kw_stream_tls *tls) {
    KW_ASSERT(!tls->secured);
    static struct kw_log_limit limit;
    bool accepted = SSL_is_server(tls->ssl);
    bool health_check = accepted && tls->read_status != UV_EPROTO && BIO_number_read(SSL_get_rbio(tls->ssl)) == 0;
    if (health_check) return;
    tls->handshake_cut_off = tls->read_status != UV_EPROTO;
    fail(tls, "the peer closed the connection during the handshake");
    kw_tls_count(accepted, KW_TLS_FAILED);
    if (!accepted) return;
    char name[KW_ADDRESS_TEXT_SIZE];
    kw_address_format(&tls->peer, name, sizeof(name));
    kw_log_limited(&limit, KW_LOG_WARNING, "TLS handshake with %s failed: %s. See docs/security/tls.md.", name,
                   tls->why.data);
}

bool kw_stream_tls_rejected(const struct kw_stream *stream) {
    return stream->tls && stream->tls->read_status == UV_EPROTO && !stream->tls->handshake_cut_off;
}

const char *kw_stream_tls_strerror(const struct kw_stream *stream, int err) {
    return stream->tls && stream->tls->why.len ? stream->tls->why.data : uv_strerror(err);
}

/* ---- writing ---- */

static int send_data(struct kw_stream_tls *tls, const void *bytes, size_t len, bool more_follows) {
    KW_ASSERT(tls->secured);
    size_t wrote;
    if (tls->read_status == UV_EPROTO) return UV_EPROTO;
    tls->in_write = true;
    tls->more_follows = more_follows;
    int result = SSL_write_ex(tls->ssl, bytes, len, &wrote);
    tls->in_write = tls->more_follows = false;
    if (KW_LIKELY(result == 1)) return tls->send_error;
    fail(tls, kw_tls_reason());
    return UV_EPROTO;
}

int kw_stream_tls_write(struct kw_stream_tls *tls, const void *bytes, size_t len) {
    if (tls->secured) return send_data(tls, bytes, len, false);
    kw_str_append(&tls->early, bytes, len);
    return 0;
}

/* Writes one record, coalescing small segments, because a record costs far more than a copy. */
static int flush_record(struct kw_stream_tls *tls, struct kw_outq *out, struct kw_pool *pool, bool last) {
    char gathered[RECORD_MAX];
    size_t len = out->bytes < RECORD_MAX ? out->bytes : RECORD_MAX;
    const char *bytes = out->head->chunk->data + out->head->off;
    if (out->head->len < len) {
        kw_outq_peek(out, gathered, len);
        bytes = gathered;
    }
    int err = send_data(tls, bytes, len, !last && out->bytes > len);
    if (!err) kw_outq_consume(out, pool, len);
    return err;
}

int kw_stream_tls_flush(struct kw_stream_tls *tls, struct kw_outq *out, struct kw_pool *pool) {
    if (out->bytes == 0) return 0;
    for (int left = RECORDS_PER_ITERATION; tls->secured && left > 0; left--) {
        int err = flush_record(tls, out, pool, left == 1);
        if (err) return err;
        if (kw_stream_unsent(tls->stream) > 0) break;
        if (out->bytes == 0) return 0;
    }
    kw_stream_pause_flush(tls->stream);
    return tls->secured ? kw_stream_resume_flush(tls->stream) : 0;
}

/* ---- reading ---- */

static void on_timer(uv_timer_t *timer);

static void continue_handshake(struct kw_stream_tls *tls) {
    KW_ASSERT(!tls->secured);
    struct kw_stream *stream = tls->stream;
    int result = SSL_do_handshake(tls->ssl);
    if (result != 1) {
        check_ssl_error(tls, result);
        if (tls->read_status) handshake_failed(tls);
        return;
    }
    ERR_clear_error();
    tls->secured = true;
    uv_timer_stop(&tls->timer);
    kw_tls_count(SSL_is_server(tls->ssl), SSL_session_reused(tls->ssl) ? KW_TLS_RESUMED : KW_TLS_FULL);
    /* The next read reports any failure here. */
    if (tls->early.len) (void)send_data(tls, tls->early.data, tls->early.len, false);
    if (stream->writing) (void)kw_stream_resume_flush(stream);
    kw_str_deinit(&tls->early);
    if (stream->ops->on_secured) stream->ops->on_secured(stream);
}

/* Fills the owner's read buffer once. Returns false if no more input is available for now. */
static bool deliver(struct kw_stream_tls *tls) {
    struct kw_stream *stream = tls->stream;
    size_t size = 0, len = 0;
    char *buffer = stream->ops->alloc(stream, &size);
    bool more = buffer && size > 0;
    if (!more) uv_timer_start(&tls->timer, on_timer, ALLOC_RETRY_MS, 0);
    while (more && len < size) {
        size_t got = 0;
        if (SSL_read_ex(tls->ssl, buffer + len, size - len, &got)) {
            len += got;
            more = tls->reads_left > 0 || SSL_has_pending(tls->ssl);
        } else {
            check_ssl_error(tls, 0);
            more = false;
        }
    }
    if (len > 0) stream->ops->on_read(stream, len);
    return more;
}

/* Drives the handshake and delivers input. Any callback may stop reading or close the stream. */
static void pump(struct kw_stream_tls *tls) {
    tls->reads_left = RECORDS_PER_ITERATION;
    if (KW_UNLIKELY(!tls->secured) && !tls->read_status) continue_handshake(tls);
    while (tls->secured && tls->reading && !tls->read_status && deliver(tls)) continue;
    if (KW_LIKELY(!tls->read_status) || !tls->reading) return;
    kw_stream_tls_read(tls, false);
    tls->stream->ops->on_end(tls->stream, tls->read_status);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_stream_tls *tls = KW_CONTAINER_OF(timer, struct kw_stream_tls, timer);
    if (!tls->secured && !tls->read_status) {
        fail(tls, "handshake timed out");
        handshake_failed(tls);
    }
    pump(tls);
}

/* Given no buffer, libuv reads nothing and only reports that the socket is readable. */
static void on_alloc(uv_handle_t *handle KW_UNUSED, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    *buf = (uv_buf_t){0};
}

static bool has_time_left(const struct kw_stream_tls *tls) {
    return kw_clock_ms() < kw_clock_loop_ms(tls->timer.loop) + ITERATION_MS;
}

static void on_turn(uv_timer_t *timer);

/* A timer without a delay runs before the loop polls again. */
static void call_next(void) {
    struct kw_stream_tls *first = TAILQ_FIRST(&line);
    if (first) uv_timer_start(&first->timer, on_turn, has_time_left(first) ? 0 : 1, 0);
}

static void join_line(struct kw_stream_tls *tls) {
    uv_read_stop((uv_stream_t *)&tls->stream->tcp);
    if (tls->in_line) return;
    if (TAILQ_EMPTY(&line)) TAILQ_INIT(&line);
    TAILQ_INSERT_TAIL(&line, tls, place);
    tls->in_line = true;
    uv_timer_stop(&tls->timer);
    if (TAILQ_FIRST(&line) == tls) call_next();
}

static void leave_line(struct kw_stream_tls *tls) {
    KW_ASSERT(tls->in_line);
    TAILQ_REMOVE(&line, tls, place);
    tls->in_line = false;
}

static void on_turn(uv_timer_t *timer) {
    struct kw_stream_tls *tls = KW_CONTAINER_OF(timer, struct kw_stream_tls, timer);
    leave_line(tls);
    uv_timer_start(timer, on_timer, tls->timeout_ms, 0);
    kw_stream_tls_read(tls, tls->reading);
    /* Otherwise, clients that time out and reconnect could keep the thread busy with abandoned handshakes. */
    if (poll(&(struct pollfd){.fd = tls->fd, .events = POLLRDHUP}, 1, 0) > 0) tls->read_status = UV_EOF;
    pump(tls);
    call_next();
}

static void on_readable(uv_stream_t *tcp, ssize_t status KW_UNUSED, const uv_buf_t *buf KW_UNUSED) {
    struct kw_stream_tls *tls = KW_CONTAINER_OF(tcp, struct kw_stream, tcp)->tls;
    if (KW_UNLIKELY(!tls->secured) && SSL_in_before(tls->ssl) && !tls->read_status &&
        !(TAILQ_EMPTY(&line) && has_time_left(tls))) {
        join_line(tls);
    } else {
        pump(tls);
    }
}

static void deliver_soon(struct kw_stream_tls *tls) {
    if (tls->read_status || (tls->secured && SSL_has_pending(tls->ssl))) uv_timer_start(&tls->timer, on_timer, 0, 0);
}

void kw_stream_tls_read(struct kw_stream_tls *tls, bool on) {
    uv_stream_t *tcp = (uv_stream_t *)&tls->stream->tcp;
    tls->reading = on;
    if (on) {
        uv_read_start(tcp, on_alloc, on_readable);
        deliver_soon(tls);
    } else {
        uv_read_stop(tcp);
    }
}

bool kw_stream_tls_at_eof(struct kw_stream_tls *tls) {
    char byte;
    if (tls->secured && !tls->read_status) {
        tls->reads_left = 1;
        if (SSL_peek(tls->ssl, &byte, 1) <= 0) check_ssl_error(tls, 0);
        deliver_soon(tls);
    }
    return tls->read_status != 0;
}

/* ---- setup and teardown ---- */

int kw_stream_tls_start(struct kw_stream *stream, enum kw_tls_role role, const char *host) {
    static uv_once_t once = UV_ONCE_INIT;
    uint64_t timeout_ms;
    KW_ASSERT(!stream->tls);
    uv_once(&once, bio_method_init);
    SSL *ssl = kw_tls_connection_new(role, host, &timeout_ms);
    BIO *bio = ssl ? BIO_new(bio_method) : NULL;
    if (!bio) {
        SSL_free(ssl);
        ERR_clear_error();
        return UV_ENOMEM;
    }
    struct kw_stream_tls *tls = stream->tls = kw_calloc(1, sizeof(*tls));
    tls->stream = stream;
    tls->ssl = ssl;
    tls->timeout_ms = timeout_ms;
    tls->fd = kw_stream_fd(stream);
    struct sockaddr_storage peer = kw_stream_peer(stream);
    tls->peer = kw_address_of(&peer);
    BIO_set_data(bio, tls);
    SSL_set_bio(ssl, bio, bio);
    uv_timer_init(stream->tcp.loop, &tls->timer);
    uv_timer_start(&tls->timer, on_timer, timeout_ms, 0);
    if (role == KW_TLS_CLIENT) continue_handshake(tls); /* only sends ClientHello, since reads_left is 0 */
    return 0;
}

void kw_stream_tls_set_peer(struct kw_stream *stream, const union kw_address *peer) {
    if (stream->tls) stream->tls->peer = *peer;
}

bool kw_stream_tls_in_handshake(const struct kw_stream *stream) {
    return stream->tls && !stream->tls->secured;
}

bool kw_stream_tls_is_verified(const struct kw_stream *stream) {
    return stream->tls && SSL_get0_peer_certificate(stream->tls->ssl) &&
           SSL_get_verify_result(stream->tls->ssl) == X509_V_OK;
}

bool kw_stream_tls_peer_name(const struct kw_stream *stream, struct kw_str *out) {
    if (!kw_stream_tls_is_verified(stream)) return false;
    const X509_NAME *subject = X509_get_subject_name(SSL_get0_peer_certificate(stream->tls->ssl));
    int at = X509_NAME_get_index_by_NID(subject, NID_commonName, -1);
    if (at < 0 || X509_NAME_get_index_by_NID(subject, NID_commonName, at) >= 0) return false;
    unsigned char *text = NULL;
    int len = ASN1_STRING_to_UTF8(&text, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
    bool valid = len > 0 && !memchr(text, '\0', (size_t)len);
    if (valid) kw_str_append(out, text, (size_t)len);
    OPENSSL_free(text);
    ERR_clear_error();
    return valid;
}

struct kw_tls_expiry kw_stream_tls_server_expiry(const struct kw_stream *stream) {
    if (!stream->tls) return (struct kw_tls_expiry){0};
    return kw_tls_expiry_of_server(stream->tls->ssl);
}

void kw_stream_tls_notify_close(struct kw_stream *stream) {
    struct kw_stream_tls *tls = stream->tls;
    if (!tls || !tls->secured || tls->read_status == UV_EPROTO || SSL_get_shutdown(tls->ssl) & SSL_SENT_SHUTDOWN)
        return;
    if (SSL_shutdown(tls->ssl) < 0) ERR_clear_error();
}

static void on_closed(uv_handle_t *timer) {
    struct kw_stream_tls *tls = KW_CONTAINER_OF(timer, struct kw_stream_tls, timer);
    SSL_free(tls->ssl);
    kw_str_deinit(&tls->early);
    kw_str_deinit(&tls->why);
    kw_free(tls);
}

void kw_stream_tls_close(struct kw_stream_tls *tls) {
    if (tls->in_line) {
        leave_line(tls);
        call_next();
    }
    kw_stream_tls_notify_close(tls->stream);
    tls->reading = false;
    tls->stream->tls = NULL;
    uv_close((uv_handle_t *)&tls->timer, on_closed);
}
