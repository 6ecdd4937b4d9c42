/*
 * A symmetric TLS relay. Bytes read on one side are queued for the other, and a long queue pauses reading
 * (backpressure). When one side reaches EOF, the other is drained and both are closed.
 */
#include "base/net/tls_relay.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/net/stream.h"

enum { READ_SIZE = 64 * 1024 };

struct side {
    struct kw_stream stream;
    struct relay *relay;
    struct side *other;
    struct kw_outq out; /* owned; pending output for this side */
    bool eof;
};

struct relay {
    struct side library, peer;
    struct kw_pool *pool; /* owned */
    char *host;           /* owned */
    kw_tls_relay_failed_fn *failed;
    unsigned open; /* streams not yet closed */
    char buffer[READ_SIZE];
};

static struct side *side_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct side, stream);
}

static void relay_close(struct relay *relay) {
    kw_stream_close(&relay->library.stream);
    kw_stream_close(&relay->peer.stream);
}

static void forward(struct side *to) {
    struct relay *relay = to->relay;
    /* After a write error the side may still have unread input, so keep it open until EOF. */
    if (kw_stream_flush(&to->stream, &to->out, relay->pool)) kw_outq_clear(&to->out, relay->pool);
    if (!to->other->eof) {
        kw_stream_read(&to->other->stream, to->out.bytes < READ_SIZE);
    } else if (!to->stream.writing || to->eof || kw_stream_tls_in_handshake(&to->stream)) {
        relay_close(relay);
    }
}

static char *alloc_read_buffer(struct kw_stream *stream, size_t *size) {
    *size = READ_SIZE;
    return side_of(stream)->relay->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct side *to = side_of(stream)->other;
    if (kw_outq_copy_try(&to->out, to->relay->pool, to->relay->buffer, len, len)) {
        forward(to);
    } else {
        relay_close(to->relay);
    }
}

static void on_end(struct kw_stream *stream, int err) {
    struct side *side = side_of(stream);
    struct relay *relay = side->relay;
    if (err == UV_EPROTO && relay->failed) relay->failed(relay->host, kw_stream_tls_strerror(stream, err));
    side->eof = true;
    forward(side->other);
}

static void on_flushed(struct kw_stream *stream, int status KW_UNUSED) {
    forward(side_of(stream));
}

static void on_closed(struct kw_stream *stream) {
    struct relay *relay = side_of(stream)->relay;
    kw_outq_clear(&side_of(stream)->out, relay->pool);
    if (--relay->open > 0) return;
    kw_pool_free(relay->pool);
    kw_free(relay->host);
    kw_free(relay);
}

static const struct kw_stream_ops stream_ops = {
    .alloc = alloc_read_buffer, .on_read = on_read, .on_end = on_end, .on_flushed = on_flushed, .on_closed = on_closed};

/* Moves the socket behind `fd` to the peer side and substitutes a socket pair. Returns 0 or a libuv error. */
static int substitute_socket(struct relay *relay, int fd) {
    int pair[2];
    int nonblocking = fcntl(fd, F_GETFL) & O_NONBLOCK ? SOCK_NONBLOCK : 0;
    int tcp = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    int err = tcp < 0 ? uv_translate_sys_error(errno) : kw_stream_open(&relay->peer.stream, tcp);
    if (err) return err;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | nonblocking, 0, pair)) return uv_translate_sys_error(errno);
    err = kw_stream_open(&relay->library.stream, pair[0]);
    if (!err && dup3(pair[1], fd, O_CLOEXEC) < 0) err = uv_translate_sys_error(errno);
    close(pair[1]);
    return err;
}

int kw_tls_relay_start(uv_loop_t *loop, int fd, enum kw_tls_role role, const char *host,
                       kw_tls_relay_failed_fn *failed) {
    struct relay *relay = kw_calloc(1, sizeof(*relay));
    relay->library = (struct side){.relay = relay, .other = &relay->peer};
    relay->peer = (struct side){.relay = relay, .other = &relay->library};
    relay->pool = kw_pool_new();
    relay->host = kw_strdup(host ? host : "");
    relay->failed = failed;
    relay->open = 2;
    kw_stream_init(&relay->library.stream, loop, &stream_ops);
    kw_stream_init(&relay->peer.stream, loop, &stream_ops);
    int err = substitute_socket(relay, fd);
    if (!err) err = kw_stream_tls_start(&relay->peer.stream, role, host);
    if (err) {
        relay_close(relay);
        return err;
    }
    kw_stream_read(&relay->library.stream, true);
    kw_stream_read(&relay->peer.stream, true);
    return 0;
}
