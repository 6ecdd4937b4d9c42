/* Creates a pool, and returns its surplus to the heap. */
#include "base/pool.h"

#include "base/pool_internal.h"

struct kw_pool *kw_pool_new(void) {
    return kw_calloc(1, sizeof(struct kw_pool));
}

static void trim_class(struct kw_pool *pool, int cls, size_t keep) {
    while (pool->free_count[cls] > keep) {
        struct kw_chunk *chunk = pool->free_chunks[cls];
        pool->free_chunks[cls] = chunk->next;
        pool->free_count[cls]--;
        chunk_release(pool, chunk);
    }
}

static void trim_segs(struct kw_pool *pool, size_t keep) {
    while (pool->free_seg_count > keep) {
        struct kw_seg *seg = pool->free_segs;
        pool->free_segs = seg->next;
        pool->free_seg_count--;
        pool->bytes -= sizeof(*seg);
        kw_free(seg);
    }
}

void kw_pool_trim(struct kw_pool *pool) {
    for (int cls = 0; cls < KW_CHUNK_CLASSES; cls++) {
        size_t unneeded = pool->low_water[cls];
        KW_ASSERT(unneeded <= pool->free_count[cls]);
        size_t reserve = FREE_BYTES_KEPT / class_bytes[cls] / 4;
        size_t drop = unneeded > reserve ? unneeded - reserve : 0;
        trim_class(pool, cls, pool->free_count[cls] - drop);
        pool->low_water[cls] = pool->free_count[cls];
    }
    trim_segs(pool, FREE_SEGS_MAX / 4);
}

void kw_pool_free(struct kw_pool *pool) {
    if (!pool) return;
    KW_ASSERT(pool->live == 0);
    for (int cls = 0; cls < KW_CHUNK_CLASSES; cls++) trim_class(pool, cls, 0);
    trim_segs(pool, 0);
    kw_free(pool);
}

size_t kw_pool_bytes(const struct kw_pool *pool) {
    return pool->bytes;
}
