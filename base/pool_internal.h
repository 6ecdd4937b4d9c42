/* The pool's free lists, shared by pool.c, chunk.c and outq.c. */
#pragma once

#include "base/alloc.h"
#include "base/chunk.h"

enum {
    FREE_SEGS_MAX = 4096,
    FREE_BYTES_KEPT = 1024 * 1024, /* bytes of each size class that a trim keeps */
};

static const size_t class_bytes[KW_CHUNK_CLASSES] = {4096, 16 * 1024, 64 * 1024};

struct kw_pool {
    struct kw_chunk *free_chunks[KW_CHUNK_CLASSES];
    size_t free_count[KW_CHUNK_CLASSES];
    size_t low_water[KW_CHUNK_CLASSES]; /* fewest free chunks since the last trim, i.e. the surplus */
    struct kw_seg *free_segs;
    size_t free_seg_count;
    size_t live; /* chunks and segments in use */
    size_t bytes;
};

static inline void chunk_release(struct kw_pool *pool, struct kw_chunk *chunk) {
    KW_ASSERT(pool->bytes >= sizeof(*chunk) + chunk->cap);
    pool->bytes -= sizeof(*chunk) + chunk->cap;
    kw_free(chunk);
}
