/*
 * A connected stream that owns its socket and handles reads, writes and TLS. Embed it in the owning struct; callbacks
 * recover that with KW_CONTAINER_OF. Event loop thread only.
 */
#pragma once

#include <sys/socket.h>
#include <uv.h>

#include "base/net/address.h"
#include "base/outq.h"
#include "base/tls/tls.h"

struct kw_stream;

struct kw_stream_ops {
    /* Returns the buffer for the next read and its size. NULL means out of memory; the bytes stay in the kernel. */
    char *(*alloc)(struct kw_stream *stream, size_t *size);
    /* `len` bytes have arrived at the start of that buffer. */
    void (*on_read)(struct kw_stream *stream, size_t len);
    /* Reports UV_EOF or another libuv error. The owner must close the stream, now or later. */
    void (*on_end)(struct kw_stream *stream, int err);
    /* The remainder of a kw_stream_flush() has been written, so flush again. `status` is 0 or a libuv error. */
    void (*on_flushed)(struct kw_stream *stream, int status);
    /* Runs after kw_stream_close(). The memory that holds the stream may now be freed. */
    void (*on_closed)(struct kw_stream *stream);
    /* The TLS handshake is done; runs before the first `on_read`. May be NULL. */
    void (*on_secured)(struct kw_stream *stream);
};

struct kw_stream {
    uv_tcp_t tcp;
    const struct kw_stream_ops *ops; /* may be replaced at any time */
    struct kw_stream_write *writing; /* owned; output that the kernel did not accept immediately */
    struct kw_stream_tls *tls;       /* owned; NULL if plaintext or closing */
};

/* Initializes the stream. From then on it must be closed with kw_stream_close. */
void kw_stream_init(struct kw_stream *stream, uv_loop_t *loop, const struct kw_stream_ops *ops);

/* Adopts a connected socket, without starting to read. Returns 0, or a libuv error after closing the socket. */
int kw_stream_open(struct kw_stream *stream, int fd);

/*
 * Enables TLS. Call it before reading starts, which drives the handshake; writes are buffered until that completes.
 * `host` is the dialed host, or NULL for a server. Returns 0 or UV_ENOMEM. `on_end` reports TLS failures as UV_EPROTO.
 */
int kw_stream_tls_start(struct kw_stream *stream, enum kw_tls_role role, const char *host);
/* Names the client behind a load balancer in the log message about a failed handshake. Ignored without TLS. */
void kw_stream_tls_set_peer(struct kw_stream *stream, const union kw_address *peer);
bool kw_stream_tls_in_handshake(const struct kw_stream *stream);
/* Returns true if TLS failed because of something that the peer sent, as opposed to a closed connection. */
bool kw_stream_tls_rejected(const struct kw_stream *stream);

/* Returns true if the peer has presented a certificate from a trusted CA. */
bool kw_stream_tls_is_verified(const struct kw_stream *stream);

/* Appends the common name of the peer's verified certificate, as UTF-8. Returns false unless there is exactly one. */
bool kw_stream_tls_peer_name(const struct kw_stream *stream, struct kw_str *out);

/* Returns when the certificates of a dialed server expire. All times are 0 until it has presented them. */
struct kw_tls_expiry kw_stream_tls_server_expiry(const struct kw_stream *stream);

/* Opens a dialed socket, enables TLS if it is configured for this kind of peer, and starts reading. */
int kw_stream_open_to(struct kw_stream *stream, int fd, enum kw_tls_peer peer, const char *host);

/* Describes a stream error, with the TLS reason if there is one. Valid for the current loop iteration. */
const char *kw_stream_tls_strerror(const struct kw_stream *stream, int err);

/* Returns true if the peer has closed its sending side or reset, even if input is unread. Makes a system call. */
bool kw_stream_at_eof(const struct kw_stream *stream);

/* Starts or stops reading. While stopped, the peer sees backpressure and EOF is not detected. */
void kw_stream_read(struct kw_stream *stream, bool on);

/* Sends a copy. Returns 0 or a libuv error; `on_end` reports later failures. */
int kw_stream_write(struct kw_stream *stream, const void *bytes, size_t len);

/* Sends a few bytes now; no output may be pending. Returns 0, or a libuv error after a possibly partial write. */
int kw_stream_write_now(struct kw_stream *stream, const void *bytes, size_t len);

/*
 * Writes the queue, whose segments come from `pool`, until the kernel stops accepting bytes. The remainder moves to
 * stream->writing, and further calls do nothing until `on_flushed` runs. Returns 0 or a libuv error.
 */
int kw_stream_flush(struct kw_stream *stream, struct kw_outq *out, struct kw_pool *pool);

/* Returns the bytes that the kernel has not accepted yet, excluding the owner's queue. */
size_t kw_stream_unsent(const struct kw_stream *stream);

/* Appends those bytes to `out`. The stream must be plaintext, and written only with kw_stream_flush(). */
void kw_stream_copy_unsent(const struct kw_stream *stream, struct kw_str *out);

/* Returns the socket descriptor, or -1 if there is none. */
int kw_stream_fd(const struct kw_stream *stream);

/* These return the endpoint addresses. The address family is 0 if one is unknown. */
struct sockaddr_storage kw_stream_local(const struct kw_stream *stream);
struct sockaddr_storage kw_stream_peer(const struct kw_stream *stream);

/* Sends TLS close_notify, as kw_stream_close would. */
void kw_stream_tls_notify_close(struct kw_stream *stream);

/* Closes the stream and discards unsent output. Only `on_closed` runs afterward. */
void kw_stream_close(struct kw_stream *stream);
bool kw_stream_is_closing(const struct kw_stream *stream);
