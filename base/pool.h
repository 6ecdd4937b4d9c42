/* Recycles the chunks and segments of outq.h. A pool and everything allocated from it belong to one thread. */
#pragma once

#include "base/base.h"

struct kw_pool;

struct kw_pool *kw_pool_new(void);
/* Frees the pool. Release all chunks and queues first. */
void kw_pool_free(struct kw_pool *pool);
/* Returns the bytes that the pool has allocated, both in use and free. */
size_t kw_pool_bytes(const struct kw_pool *pool);
/* Returns free chunks to the heap, apart from a small reserve. Call it every few seconds. */
void kw_pool_trim(struct kw_pool *pool);
