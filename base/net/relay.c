/*
 * See relay.h. The two sides are alike: what one reads is queued for the other, and it stops reading while that queue
 * is long. When a side has ended, the other gets what is left for it, and then both are closed.
 */
#include "base/net/relay.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/net/stream.h"

enum { READ_SIZE = 64 * 1024 };

struct side {
    struct kw_stream stream;
    struct relay *relay;
    struct side *other;
    struct kw_outq out; /* own; to be written to this side */
    bool ended;
};

struct relay {
    struct side library, peer;
    struct kw_pool *pool; /* own */
    char *host;           /* own */
    kw_relay_failed_fn *failed;
    unsigned open; /* streams */
    char buffer[READ_SIZE];
};

static struct side *side_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct side, stream);
}

static void relay_close(struct relay *relay) {
    kw_stream_close(&relay->library.stream);
    kw_stream_close(&relay->peer.stream);
}

static void pass_on(struct side *to) {
    struct relay *relay = to->relay;
    /* A side that cannot be written to may have sent its last words: it ends when they have been read. */
    if (kw_stream_flush(&to->stream, &to->out, relay->pool)) kw_outq_clear(&to->out, relay->pool);
    if (!to->other->ended) {
        kw_stream_read(&to->other->stream, to->out.bytes < READ_SIZE);
    } else if (!to->stream.writing || to->ended || kw_stream_in_handshake(&to->stream)) {
        relay_close(relay);
    }
}

static char *room(struct kw_stream *stream, size_t *size) {
    *size = READ_SIZE;
    return side_of(stream)->relay->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct side *to = side_of(stream)->other;
    if (kw_outq_copy_try(&to->out, to->relay->pool, to->relay->buffer, len, len)) {
        pass_on(to);
    } else {
        relay_close(to->relay);
    }
}

static void on_end(struct kw_stream *stream, int err) {
    struct side *side = side_of(stream);
    struct relay *relay = side->relay;
    if (err == UV_EPROTO && relay->failed) relay->failed(relay->host, kw_stream_strerror(stream, err));
    side->ended = true;
    pass_on(side->other);
}

static void on_flushed(struct kw_stream *stream, int status KW_UNUSED) {
    pass_on(side_of(stream));
}

static void on_closed(struct kw_stream *stream) {
    struct relay *relay = side_of(stream)->relay;
    kw_outq_clear(&side_of(stream)->out, relay->pool);
    if (--relay->open > 0) return;
    kw_pool_free(relay->pool);
    kw_free(relay->host);
    kw_free(relay);
}

static const struct kw_stream_user stream_user = {
    .room = room, .on_read = on_read, .on_end = on_end, .on_flushed = on_flushed, .on_closed = on_closed};

/* Gives the socket behind `fd` to the peer's side, and puts a socket pair in its place. 0 or a libuv error. */
static int take_socket(struct relay *relay, int fd) {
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

int kw_relay_start(uv_loop_t *loop, int fd, enum kw_tls_role role, const char *host, kw_relay_failed_fn *failed) {
    struct relay *relay = kw_calloc(1, sizeof(*relay));
    relay->library = (struct side){.relay = relay, .other = &relay->peer};
    relay->peer = (struct side){.relay = relay, .other = &relay->library};
    relay->pool = kw_pool_new();
    relay->host = kw_strdup(host ? host : "");
    relay->failed = failed;
    relay->open = 2;
    kw_stream_init(&relay->library.stream, loop, &stream_user);
    kw_stream_init(&relay->peer.stream, loop, &stream_user);
    int err = take_socket(relay, fd);
    if (!err) err = kw_stream_secure(&relay->peer.stream, role, host);
    if (err) {
        relay_close(relay);
        return err;
    }
    kw_stream_read(&relay->library.stream, true);
    kw_stream_read(&relay->peer.stream, true);
    return 0;
}
