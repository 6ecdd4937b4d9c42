/* The interface between a stream's socket layer (stream.c) and its TLS layer (stream_tls.c). */
#pragma once

#include "base/net/stream.h"

/* Sends a copy of the bytes, bypassing TLS. Returns 0 or a libuv error. */
int kw_stream_write_raw(struct kw_stream *stream, const void *bytes, size_t len);
/* Pauses kw_stream_flush by setting stream->writing. */
void kw_stream_pause_flush(struct kw_stream *stream);
/* Resumes flushing, through `on_flushed`, once the kernel has all earlier writes. Returns 0 or a libuv error. */
int kw_stream_resume_flush(struct kw_stream *stream);

/* TLS counterparts of the functions in stream.h. */
void kw_stream_tls_read(struct kw_stream_tls *tls, bool on);
int kw_stream_tls_write(struct kw_stream_tls *tls, const void *bytes, size_t len);
int kw_stream_tls_flush(struct kw_stream_tls *tls, struct kw_outq *out, struct kw_pool *pool);
bool kw_stream_tls_at_eof(struct kw_stream_tls *tls);
/* The layer frees itself in a later loop iteration. */
void kw_stream_tls_close(struct kw_stream_tls *tls);
