/*
 * The output queue of the data path: a list of segments, which are ranges of chunks. A small request or reply is
 * copied once, from the read chunk to the output chunk. A large one is forwarded by reference (zero-copy). Neither is
 * ever reassembled into one buffer. A pool and everything allocated from it belong to one thread.
 */
#pragma once

#include <sys/uio.h>

#include "base/chunk.h"

/* Segments of at least this many bytes are passed by reference instead of being copied. */
enum { KW_REF_MIN = 16 * 1024 };

struct kw_str;

/* A queue of segments: pending socket output, or a reply that waits for earlier ones. All zeros is an empty queue. */
struct kw_outq {
    struct kw_seg *head;
    struct kw_seg *tail;
    size_t bytes;
};

/*
 * Appends a contiguous copy of `len` bytes, starting a new chunk of `cap` bytes if the last one is full. Returns a
 * pointer to the copy, or NULL if out of memory, leaving the queue unchanged. The copy is valid until the queue drops
 * it; take a reference to `q->tail->chunk` to keep it longer.
 */
char *kw_outq_copy_try(struct kw_outq *q, struct kw_pool *pool, const void *bytes, size_t len, size_t cap);

/* Appends chunk[off, off+len) by reference. Returns 0 or KW_ENOMEM. */
int kw_outq_ref_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len);

/* Appends chunk[off, off+len), by copy below KW_REF_MIN bytes and otherwise by reference. Returns 0 or KW_ENOMEM. */
int kw_outq_add_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len);

/* These move all of `src`, or its first `count` segments, to the end of `dst`. They cannot fail. */
void kw_outq_splice(struct kw_outq *dst, struct kw_outq *src);
void kw_outq_move_segments(struct kw_outq *dst, struct kw_outq *src, int count);
/* Like kw_outq_splice(), but copies a lone segment of up to `copy_max` bytes, so that `dst` has fewer segments. */
void kw_outq_splice_or_copy(struct kw_outq *dst, struct kw_outq *src, struct kw_pool *pool, size_t copy_max);

/*
 * Moves the first `len` bytes of `src`, which must hold at least that many, to the end of `dst`. Returns 0, or
 * KW_ENOMEM after a partial move that loses no bytes.
 */
int kw_outq_move_try(struct kw_outq *dst, struct kw_outq *src, struct kw_pool *pool, size_t len);

/* Fills `iov` with up to `max` leading segments. Returns their number. */
int kw_outq_iov(const struct kw_outq *q, struct iovec *iov, int max);

/* kw_outq_consume drops the first `len` bytes, kw_outq_clear all of them. */
void kw_outq_consume(struct kw_outq *q, struct kw_pool *pool, size_t len);
void kw_outq_clear(struct kw_outq *q, struct kw_pool *pool);

/* Copies up to `max` leading bytes to `out`. Returns their number. */
size_t kw_outq_peek(const struct kw_outq *q, char *out, size_t max);

/* Appends a copy of the bytes after the first `skip` to `out`. */
void kw_outq_append_to(const struct kw_outq *q, size_t skip, struct kw_str *out);
