/*
 * An open connection: reads, writes and closes. It owns the socket, and is the one place that speaks TLS. Embed it in
 * the struct that uses it; the callbacks get that struct with KW_CONTAINER_OF.
 *
 * Thread of the loop.
 */
#ifndef KW_BASE_NET_STREAM_H
#define KW_BASE_NET_STREAM_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/socket.h>
#include <uv.h>

#include "base/buffer.h"
#include "base/tls/tls.h"

struct kw_stream;

struct kw_stream_user {
    /* Where the next bytes go, and how many fit there. NULL: memory is gone, they stay with the kernel for now. */
    char *(*room)(struct kw_stream *stream, size_t *size);
    /* `len` bytes have come, at the beginning of that room. */
    void (*on_read)(struct kw_stream *stream, size_t len);
    /* The connection has ended: UV_EOF, or another libuv error. The user closes the stream, now or later. */
    void (*on_end)(struct kw_stream *stream, int err);
    /* What kw_stream_flush() could not write at once has been written: flush again. Or a libuv error. */
    void (*on_flushed)(struct kw_stream *stream, int status);
    /* After kw_stream_close(): the memory that holds the stream may be freed. */
    void (*on_closed)(struct kw_stream *stream);
    /* The TLS handshake is done; runs before the first `on_read`. May be NULL. */
    void (*on_secured)(struct kw_stream *stream);
};

struct kw_stream {
    uv_tcp_t tcp;
    const struct kw_stream_user *user; /* may be exchanged for another */
    struct kw_stream_write *writing;   /* own; what the kernel did not take at once */
    struct kw_stream_tls *tls;         /* own; NULL: plain, or closing */
};

/* Before anything else: from here on the stream is to be closed. */
void kw_stream_init(struct kw_stream *stream, uv_loop_t *loop, const struct kw_stream_user *user);

/* Takes over a connected socket. 0, or a libuv error: then the socket is closed. Reading has to be started. */
int kw_stream_open(struct kw_stream *stream, int fd);

/*
 * Speaks TLS from here on; call it before reading starts, which drives the handshake. What is written meanwhile waits.
 * `host` is what a client has dialled, NULL for a server. 0 or UV_ENOMEM. When TLS fails, `on_end` gets UV_EPROTO.
 */
int kw_stream_secure(struct kw_stream *stream, enum kw_tls_role role, const char *host);
bool kw_stream_in_handshake(const struct kw_stream *stream);
/* Returns true if TLS failed because of something that the peer sent, as opposed to a closed connection. */
bool kw_stream_tls_rejected(const struct kw_stream *stream);

/* Appends the common name of the peer's verified certificate, as UTF-8. False: it has none, or several. */
bool kw_stream_peer_name(const struct kw_stream *stream, struct kw_str *out);

/* kw_stream_open for a socket that was dialled, with TLS if that is set for such peers. Starts reading. */
int kw_stream_open_to(struct kw_stream *stream, int fd, enum kw_tls_peer peer, const char *host);

/* An error of this stream for people, with the reason of TLS if it has one. Valid for this turn of the loop. */
const char *kw_stream_strerror(const struct kw_stream *stream, int err);

/* Whether the peer has closed its sending side, and all before that was read. Asks the kernel. */
bool kw_stream_at_end(const struct kw_stream *stream);

/* Starts reading, or stops: then the peer has to wait, and its end is not noticed. */
void kw_stream_read(struct kw_stream *stream, bool on);

/* Sends a copy. 0 or a libuv error; what fails later is told by `on_end`. */
int kw_stream_write(struct kw_stream *stream, const void *bytes, size_t len);

/* Sends these few bytes now, or none of them can be relied on: 0 or a libuv error. Nothing may be waiting. */
int kw_stream_write_now(struct kw_stream *stream, const void *bytes, size_t len);

/*
 * Writes the queue, whose pieces are of `pool`: straight to the kernel as long as it takes the bytes. The rest moves to
 * stream->writing, and `on_flushed` runs when it was written. Until then nothing more is taken. 0 or a libuv error.
 */
int kw_stream_flush(struct kw_stream *stream, struct kw_outq *out, struct kw_pool *pool);

/* Bytes that the kernel has not taken yet, without what is still in the user's own queue. */
size_t kw_stream_unsent(const struct kw_stream *stream);

/* The socket, to ask the kernel about it; -1: there is none. */
int kw_stream_fd(const struct kw_stream *stream);

/* The two ends of the connection. The address family is 0 if an end is not known. */
struct sockaddr_storage kw_stream_local(const struct kw_stream *stream);
struct sockaddr_storage kw_stream_peer(const struct kw_stream *stream);

/* Tells a TLS peer that nothing more will be written (close_notify), as kw_stream_close would. */
void kw_stream_notify_close(struct kw_stream *stream);

/* Drops what has not been sent. No callback but `on_closed` runs any more. */
void kw_stream_close(struct kw_stream *stream);
bool kw_stream_is_closing(const struct kw_stream *stream);

#endif
