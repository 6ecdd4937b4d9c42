/* What the socket of a stream (stream.c) and its TLS layer (stream_tls.c) ask of each other. */
#ifndef KW_BASE_NET_STREAM_INTERNAL_H
#define KW_BASE_NET_STREAM_INTERNAL_H

#include "base/net/stream.h"

/* Sends a copy of bytes as they are. 0 or a libuv error. */
int kw_stream_write_raw(struct kw_stream *stream, const void *bytes, size_t len);
/* Sets stream->writing: kw_stream_flush takes nothing more for now. */
void kw_stream_hold(struct kw_stream *stream);
/* Ends that, with `on_flushed`, when the kernel has all that was written so far. 0 or a libuv error. */
int kw_stream_release(struct kw_stream *stream);

/* As the functions of stream.h with these names. */
void kw_stream_tls_read(struct kw_stream_tls *tls, bool on);
int kw_stream_tls_write(struct kw_stream_tls *tls, const void *bytes, size_t len);
int kw_stream_tls_flush(struct kw_stream_tls *tls, struct kw_outq *out, struct kw_pool *pool);
bool kw_stream_tls_at_end(struct kw_stream_tls *tls);
/* The layer frees itself on a later turn. */
void kw_stream_tls_close(struct kw_stream_tls *tls);

#endif
