/*
 * Buffers for the data path: reference-counted chunks, and queues of segments, which are ranges of chunks. A small
 * request or reply is copied once, from the chunk it was read into to the chunk that is being filled for the other
 * side. A large one is passed on by reference. Neither is ever assembled in one piece. A pool and everything allocated
 * from it belong to one thread.
 */
#ifndef KW_BASE_BUFFER_H
#define KW_BASE_BUFFER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

/* A segment of this size or more is passed by reference instead of being copied, bytes. */
enum { KW_REF_MIN = 16 * 1024 };

enum kw_chunk_class { KW_CHUNK_4K, KW_CHUNK_16K, KW_CHUNK_64K, KW_CHUNK_CLASSES, KW_CHUNK_ODD = KW_CHUNK_CLASSES };

struct kw_pool;

struct kw_chunk {
    struct kw_pool *pool;  /* borrowed; the chunk returns to it when the last reference goes */
    struct kw_chunk *next; /* the next chunk in the pool's free list */
    uint32_t refs;         /* not atomic: only one thread uses a chunk */
    uint32_t cls;          /* enum kw_chunk_class */
    size_t cap;            /* bytes of data[] */
    size_t len;            /* bytes filled; appending continues here */
    char data[];
};

/* A range of a chunk. It holds one reference to that chunk. */
struct kw_seg {
    struct kw_seg *next;
    struct kw_chunk *chunk;
    size_t off;
    size_t len;
};

/*
 * A queue of segments: bytes that wait for a socket, or a reply that waits for its turn. An empty queue is all zeros.
 */
struct kw_outq {
    struct kw_seg *head;
    struct kw_seg *tail;
    size_t bytes;
};

struct kw_pool *kw_pool_new(void);
/* Frees the pool. All chunks and queues must have been released before. */
void kw_pool_free(struct kw_pool *pool);
/* How many bytes the pool has allocated, whether they are in use or free. */
size_t kw_pool_bytes(const struct kw_pool *pool);
/* Returns free chunks to the heap, apart from a small reserve. Call it every few seconds. */
void kw_pool_trim(struct kw_pool *pool);

/* Returns a chunk with one reference and room for at least `cap` bytes; NULL when memory is exhausted. */
struct kw_chunk *kw_chunk_new_try(struct kw_pool *pool, size_t cap);
struct kw_chunk *kw_chunk_ref(struct kw_chunk *chunk);
void kw_chunk_unref(struct kw_chunk *chunk);

/*
 * Appends a copy of `len` bytes, contiguous in one chunk. When the last chunk has no room, a new one of `cap` bytes is
 * begun. Returns a pointer to the copy, or NULL when memory is exhausted; the queue is unchanged then. The copy is
 * borrowed until the queue drops it; take a reference to `q->tail->chunk` to keep it.
 */
char *kw_outq_copy_try(struct kw_outq *q, struct kw_pool *pool, const void *bytes, size_t len, size_t cap);

/* Appends chunk[off, off+len) by reference. Returns 0 or KW_ENOMEM. */
int kw_outq_ref_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len);

/* Appends chunk[off, off+len): a copy below KW_REF_MIN bytes, a reference from there on. Returns 0 or KW_ENOMEM. */
int kw_outq_add_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len);

/* These move all of `src`, or its first `count` segments, to the end of `dst`. They cannot fail. */
void kw_outq_splice(struct kw_outq *dst, struct kw_outq *src);
void kw_outq_move_segments(struct kw_outq *dst, struct kw_outq *src, int count);

/*
 * Moves the first `len` bytes of `src`, which must have as many, to the end of `dst`. Returns 0 or KW_ENOMEM. After
 * KW_ENOMEM some of the bytes have moved; none is lost.
 */
int kw_outq_move_try(struct kw_outq *dst, struct kw_outq *src, struct kw_pool *pool, size_t len);

/* Fills `iov` with at most `max` of the first segments. Returns how many. */
int kw_outq_iov(const struct kw_outq *q, struct iovec *iov, int max);

/* kw_outq_consume drops the first `len` bytes, kw_outq_clear all of them. */
void kw_outq_consume(struct kw_outq *q, struct kw_pool *pool, size_t len);
void kw_outq_clear(struct kw_outq *q, struct kw_pool *pool);

/* Copies at most `max` of the first bytes to `out`. Returns how many. */
size_t kw_outq_peek(const struct kw_outq *q, char *out, size_t max);

#endif
