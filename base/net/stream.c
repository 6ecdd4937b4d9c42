/*
 * A thin layer over uv_tcp_t; TLS is in stream_tls.c. Queues are written with uv_try_write until the kernel stops
 * accepting bytes, and a single uv_write then waits for the rest.
 */
#include "base/net/stream.h"

#include <poll.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/net/stream_internal.h"

enum { IOV_MAX_COUNT = 128, ROUNDS = 4 };

struct copy {
    uv_write_t req;
    char bytes[];
};

/* Segments that the kernel did not accept immediately. */
struct kw_stream_write {
    uv_write_t req;
    struct kw_pool *pool;
    struct kw_outq pending;
};

static uv_stream_t *uv_of(struct kw_stream *stream) {
    return (uv_stream_t *)&stream->tcp;
}

/* ---- reading ---- */

static void on_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct kw_stream *stream = KW_CONTAINER_OF(handle, struct kw_stream, tcp);
    size_t size = 0;
    char *buffer = stream->ops->alloc(stream, &size);
    *buf = uv_buf_init(buffer, buffer ? (unsigned)size : 0);
}

static void on_read(uv_stream_t *tcp, ssize_t count, const uv_buf_t *buf KW_UNUSED) {
    struct kw_stream *stream = KW_CONTAINER_OF(tcp, struct kw_stream, tcp);
    if (KW_LIKELY(count > 0)) {
        stream->ops->on_read(stream, (size_t)count);
    } else if (count < 0 && count != UV_ENOBUFS) {
        stream->ops->on_end(stream, (int)count);
    }
}

void kw_stream_read(struct kw_stream *stream, bool on) {
    if (stream->tls) {
        kw_stream_tls_read(stream->tls, on);
    } else if (on) {
        uv_read_start(uv_of(stream), on_alloc, on_read);
    } else {
        uv_read_stop(uv_of(stream));
    }
}

bool kw_stream_at_eof(const struct kw_stream *stream) {
    if (poll(&(struct pollfd){.fd = kw_stream_fd(stream), .events = POLLRDHUP}, 1, 0) > 0) return true;
    return stream->tls && kw_stream_tls_at_eof(stream->tls); /* close_notify can arrive before the FIN */
}

/* ---- writing ---- */

static void on_copy_written(uv_write_t *req, int status) {
    (void)status; /* on_read also reports a broken socket */
    kw_free(KW_CONTAINER_OF(req, struct copy, req));
}

int kw_stream_write_raw(struct kw_stream *stream, const void *bytes, size_t len) {
    struct copy *copy = kw_malloc(sizeof(*copy) + len);
    memcpy(copy->bytes, bytes, len);
    uv_buf_t buf = uv_buf_init(copy->bytes, (unsigned)len);
    int err = uv_write(&copy->req, uv_of(stream), &buf, 1, on_copy_written);
    if (err != 0) kw_free(copy);
    return err;
}

int kw_stream_write(struct kw_stream *stream, const void *bytes, size_t len) {
    return stream->tls ? kw_stream_tls_write(stream->tls, bytes, len) : kw_stream_write_raw(stream, bytes, len);
}

int kw_stream_write_now(struct kw_stream *stream, const void *bytes, size_t len) {
    if (stream->tls) return kw_stream_tls_write(stream->tls, bytes, len);
    uv_buf_t buf = uv_buf_init((char *)bytes, (unsigned)len);
    int wrote = uv_try_write(uv_of(stream), &buf, 1);
    if (wrote < 0) return wrote;
    return (size_t)wrote < len ? UV_EAGAIN : 0;
}

static void write_free(struct kw_stream *stream) {
    struct kw_stream_write *writing = stream->writing;
    stream->writing = NULL;
    if (!writing) return;
    kw_outq_clear(&writing->pending, writing->pool);
    kw_free(writing);
}

static void on_rest_written(uv_write_t *req, int status) {
    struct kw_stream *stream = KW_CONTAINER_OF(req->handle, struct kw_stream, tcp);
    write_free(stream);
    if (!kw_stream_is_closing(stream)) stream->ops->on_flushed(stream, status);
}

void kw_stream_pause_flush(struct kw_stream *stream) {
    KW_ASSERT(!stream->writing);
    stream->writing = kw_calloc(1, sizeof(*stream->writing));
}

int kw_stream_resume_flush(struct kw_stream *stream) {
    uv_buf_t empty = uv_buf_init("", 0); /* libuv completes writes in order */
    int err = uv_write(&stream->writing->req, uv_of(stream), &empty, 1, on_rest_written);
    if (err) write_free(stream);
    return err;
}

static int write_later(struct kw_stream *stream, struct kw_outq *out, struct kw_pool *pool) {
    KW_ASSERT(!stream->writing);
    struct iovec iov[IOV_MAX_COUNT];
    int count = kw_outq_iov(out, iov, IOV_MAX_COUNT);
    struct kw_stream_write *writing = kw_calloc(1, sizeof(*writing));
    writing->pool = pool;
    kw_outq_move_segments(&writing->pending, out, count);
    stream->writing = writing;
    int err = uv_write(&writing->req, uv_of(stream), (uv_buf_t *)iov, (unsigned)count, on_rest_written);
    if (err) write_free(stream);
    return err;
}

int kw_stream_flush(struct kw_stream *stream, struct kw_outq *out, struct kw_pool *pool) {
    if (stream->writing) return 0;
    if (stream->tls) return kw_stream_tls_flush(stream->tls, out, pool);
    for (int round = 0; out->bytes > 0; round++) {
        struct iovec iov[IOV_MAX_COUNT];
        size_t offered = 0;
        int count = kw_outq_iov(out, iov, IOV_MAX_COUNT);
        for (int i = 0; i < count; i++) offered += iov[i].iov_len;
        /* uv_buf_t is laid out as struct iovec on every Unix (uv/unix.h). */
        int wrote = uv_try_write(uv_of(stream), (uv_buf_t *)iov, (unsigned)count);
        if (wrote < 0 && wrote != UV_EAGAIN) return wrote;
        if (wrote > 0) kw_outq_consume(out, pool, (size_t)wrote);
        if (wrote < 0 || (size_t)wrote < offered || round == ROUNDS) {
            return out->bytes ? write_later(stream, out, pool) : 0;
        }
    }
    return 0;
}

KW_INLINE size_t kw_stream_unsent(const struct kw_stream *stream) {
    return stream->tcp.write_queue_size;
}

void kw_stream_copy_unsent(const struct kw_stream *stream, struct kw_str *out) {
    const struct kw_outq *pending = stream->writing ? &stream->writing->pending : NULL;
    if (pending) kw_outq_append_to(pending, pending->bytes - kw_stream_unsent(stream), out);
}

/* ---- the socket ---- */

void kw_stream_init(struct kw_stream *stream, uv_loop_t *loop, const struct kw_stream_ops *ops) {
    int err = uv_tcp_init(loop, &stream->tcp);
    KW_ASSERT(err == 0); /* it allocates no system resources */
    stream->ops = ops;
    stream->tls = NULL;
    stream->writing = NULL;
}

int kw_stream_open(struct kw_stream *stream, int fd) {
    int err = uv_tcp_open(&stream->tcp, fd);
    if (err != 0) close(fd);
    return err;
}

int kw_stream_open_to(struct kw_stream *stream, int fd, enum kw_tls_peer peer, const char *host) {
    int err = kw_stream_open(stream, fd);
    if (!err && kw_tls_enabled_for(peer)) err = kw_stream_tls_start(stream, KW_TLS_CLIENT, host);
    if (!err) kw_stream_read(stream, true);
    return err;
}

int kw_stream_fd(const struct kw_stream *stream) {
    uv_os_fd_t fd;
    return uv_fileno((const uv_handle_t *)&stream->tcp, &fd) ? -1 : fd;
}

struct sockaddr_storage kw_stream_local(const struct kw_stream *stream) {
    struct sockaddr_storage address = {0};
    int len = sizeof(address);
    if (uv_tcp_getsockname(&stream->tcp, (struct sockaddr *)&address, &len)) address.ss_family = AF_UNSPEC;
    return address;
}

/* getpeername() fails once the peer has reset the connection. SO_PEERNAME does not, but it needs the exact size. */
struct sockaddr_storage kw_stream_peer(const struct kw_stream *stream) {
    struct sockaddr_storage address = {0};
    int len = sizeof(address);
    if (uv_tcp_getpeername(&stream->tcp, (struct sockaddr *)&address, &len) == 0) return address;
    socklen_t size =
        kw_stream_local(stream).ss_family == AF_INET6 ? sizeof(struct sockaddr_in6) : sizeof(struct sockaddr_in);
    if (getsockopt(kw_stream_fd(stream), SOL_SOCKET, SO_PEERNAME, &address, &size)) address.ss_family = AF_UNSPEC;
    return address;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_stream *stream = KW_CONTAINER_OF(handle, struct kw_stream, tcp);
    write_free(stream);
    stream->ops->on_closed(stream);
}

void kw_stream_close(struct kw_stream *stream) {
    if (stream->tls) kw_stream_tls_close(stream->tls);
    uv_close((uv_handle_t *)&stream->tcp, on_closed);
}

bool kw_stream_is_closing(const struct kw_stream *stream) {
    return uv_is_closing((const uv_handle_t *)&stream->tcp);
}
