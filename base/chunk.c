/* Takes chunks from the pool's free list for their size class, and returns them with the last reference. */
#include "base/chunk.h"

#include "base/pool_internal.h"

static uint32_t class_for(size_t cap) {
    for (uint32_t cls = 0; cls < KW_CHUNK_CLASSES; cls++) {
        if (cap <= class_bytes[cls]) return cls;
    }
    return KW_CHUNK_OVERSIZE;
}

struct kw_chunk *kw_chunk_new_try(struct kw_pool *pool, size_t cap) {
    uint32_t cls = class_for(cap);
    struct kw_chunk *chunk = NULL;
    if (cls != KW_CHUNK_OVERSIZE && pool->free_chunks[cls]) {
        chunk = pool->free_chunks[cls];
        pool->free_chunks[cls] = chunk->next;
        if (--pool->free_count[cls] < pool->low_water[cls]) pool->low_water[cls] = pool->free_count[cls];
    } else {
        if (cls != KW_CHUNK_OVERSIZE) cap = class_bytes[cls];
        chunk = kw_malloc_try(sizeof(*chunk) + cap);
        if (!chunk) return NULL;
        chunk->pool = pool;
        chunk->cls = cls;
        chunk->cap = cap;
        pool->bytes += sizeof(*chunk) + cap;
    }
    chunk->next = NULL;
    chunk->refs = 1;
    chunk->len = 0;
    pool->live++;
    return chunk;
}

KW_INLINE struct kw_chunk *kw_chunk_ref(struct kw_chunk *chunk) {
    chunk->refs++;
    return chunk;
}

static KW_NOINLINE void chunk_recycle(struct kw_chunk *chunk) {
    struct kw_pool *pool = chunk->pool;
    pool->live--;
    if (chunk->cls == KW_CHUNK_OVERSIZE) {
        chunk_release(pool, chunk);
        return;
    }
    chunk->next = pool->free_chunks[chunk->cls];
    pool->free_chunks[chunk->cls] = chunk;
    pool->free_count[chunk->cls]++;
}

KW_INLINE void kw_chunk_unref(struct kw_chunk *chunk) {
    KW_ASSERT(chunk->refs > 0);
    if (KW_UNLIKELY(--chunk->refs == 0)) chunk_recycle(chunk);
}
