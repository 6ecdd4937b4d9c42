/* Reference-counted buffers for the data path. Only the pool's thread may use them. */
#pragma once

#include "base/pool.h"

enum kw_chunk_class { KW_CHUNK_4K, KW_CHUNK_16K, KW_CHUNK_64K, KW_CHUNK_CLASSES, KW_CHUNK_OVERSIZE = KW_CHUNK_CLASSES };

struct kw_chunk {
    struct kw_pool *pool;  /* borrowed; the last unref returns the chunk to it */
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

/* Returns a chunk with one reference and a capacity of at least `cap` bytes, or NULL if out of memory. */
struct kw_chunk *kw_chunk_new_try(struct kw_pool *pool, size_t cap);
struct kw_chunk *kw_chunk_ref(struct kw_chunk *chunk);
void kw_chunk_unref(struct kw_chunk *chunk);
