/*
 * Queues of segments. In steady state nothing is allocated, because chunks and segments are recycled
 * through free lists. A failed allocation leaves the queue unchanged.
 */
#include "base/outq.h"

#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/pool_internal.h"
#include "base/str.h"

static KW_INLINE struct kw_seg *seg_new_try(struct kw_pool *pool) {
    struct kw_seg *seg = pool->free_segs;
    if (KW_LIKELY(seg)) {
        pool->free_segs = seg->next;
        pool->free_seg_count--;
    } else {
        seg = kw_malloc_try(sizeof(*seg));
        if (!seg) return NULL;
        pool->bytes += sizeof(*seg);
    }
    pool->live++;
    seg->next = NULL;
    return seg;
}

/* Frees the segment and the reference that it holds. */
static KW_INLINE void seg_free(struct kw_pool *pool, struct kw_seg *seg) {
    kw_chunk_unref(seg->chunk);
    pool->live--;
    if (KW_UNLIKELY(pool->free_seg_count >= FREE_SEGS_MAX)) {
        pool->bytes -= sizeof(*seg);
        kw_free(seg);
        return;
    }
    seg->next = pool->free_segs;
    pool->free_segs = seg;
    pool->free_seg_count++;
}

static KW_INLINE void push(struct kw_outq *q, struct kw_seg *seg) {
    if (q->tail) {
        q->tail->next = seg;
    } else {
        q->head = seg;
    }
    q->tail = seg;
    q->bytes += seg->len;
}

/* Returns true if `len` bytes fit after the last segment, and no other queue has written to its chunk since. */
static KW_INLINE bool has_room(const struct kw_outq *q, size_t len) {
    const struct kw_seg *tail = q->tail;
    return tail && tail->off + tail->len == tail->chunk->len && tail->chunk->cap - tail->chunk->len >= len;
}

/* Appends an empty segment in a new chunk. Returns false if out of memory. */
static KW_NOINLINE bool add_chunk(struct kw_outq *q, struct kw_pool *pool, size_t cap) {
    struct kw_seg *seg = seg_new_try(pool);
    if (!seg) return false;
    seg->chunk = kw_chunk_new_try(pool, cap);
    if (!seg->chunk) {
        pool->live--;
        pool->bytes -= sizeof(*seg);
        kw_free(seg);
        return false;
    }
    seg->off = 0;
    seg->len = 0;
    push(q, seg);
    return true;
}

/* Copies bytes to the end of the last segment, which must have room for them. */
static KW_INLINE char *extend(struct kw_outq *q, const void *bytes, size_t len) {
    struct kw_seg *tail = q->tail;
    struct kw_chunk *chunk = tail->chunk;
    char *dest = chunk->data + chunk->len;
    chunk->len += len;
    tail->len += len;
    q->bytes += len;
    return memcpy(dest, bytes, len);
}

KW_INLINE char *kw_outq_copy_try(struct kw_outq *q, struct kw_pool *pool, const void *bytes, size_t len, size_t cap) {
    if (KW_UNLIKELY(!has_room(q, len)) && !add_chunk(q, pool, len > cap ? len : cap)) return NULL;
    return extend(q, bytes, len);
}

KW_INLINE int kw_outq_ref_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len) {
    if (len == 0) return 0;
    struct kw_seg *tail = q->tail;
    if (tail && tail->chunk == chunk && tail->off + tail->len == off) {
        tail->len += len;
        q->bytes += len;
        return 0;
    }
    struct kw_seg *seg = seg_new_try(pool);
    if (!seg) return KW_ENOMEM;
    seg->chunk = kw_chunk_ref(chunk);
    seg->off = off;
    seg->len = len;
    push(q, seg);
    return 0;
}

KW_INLINE int kw_outq_add_try(struct kw_outq *q, struct kw_pool *pool, struct kw_chunk *chunk, size_t off, size_t len) {
    if (KW_UNLIKELY(len == 0 || len >= KW_REF_MIN)) return kw_outq_ref_try(q, pool, chunk, off, len);
    if (KW_UNLIKELY(!has_room(q, len)) &&
        !add_chunk(q, pool, class_bytes[q->bytes + len > 2048 ? KW_CHUNK_16K : KW_CHUNK_4K]))
        return KW_ENOMEM;
    extend(q, chunk->data + off, len);
    return 0;
}

void kw_outq_splice(struct kw_outq *dst, struct kw_outq *src) {
    if (!src->head) return;
    if (dst->tail) {
        dst->tail->next = src->head;
    } else {
        dst->head = src->head;
    }
    dst->tail = src->tail;
    dst->bytes += src->bytes;
    *src = (struct kw_outq){0};
}

KW_INLINE void kw_outq_splice_or_copy(struct kw_outq *dst, struct kw_outq *src, struct kw_pool *pool, size_t copy_max) {
    struct kw_seg *seg = src->head;
    if (!seg) return;
    if (!seg->next && seg->len <= copy_max && dst->tail &&
        kw_outq_add_try(dst, pool, seg->chunk, seg->off, seg->len) == 0) {
        seg_free(pool, seg);
        *src = (struct kw_outq){0};
    } else {
        kw_outq_splice(dst, src);
    }
}

void kw_outq_move_segments(struct kw_outq *dst, struct kw_outq *src, int count) {
    for (int i = 0; i < count; i++) {
        struct kw_seg *seg = src->head;
        KW_ASSERT(seg);
        src->head = seg->next;
        if (!src->head) src->tail = NULL;
        src->bytes -= seg->len;
        seg->next = NULL;
        push(dst, seg);
    }
}

int kw_outq_move_try(struct kw_outq *dst, struct kw_outq *src, struct kw_pool *pool, size_t len) {
    KW_ASSERT(len <= src->bytes);
    while (len > 0) {
        struct kw_seg *seg = src->head;
        size_t take = seg->len < len ? seg->len : len;
        int err = kw_outq_add_try(dst, pool, seg->chunk, seg->off, take);
        if (err) return err;
        kw_outq_consume(src, pool, take);
        len -= take;
    }
    return 0;
}

int kw_outq_iov(const struct kw_outq *q, struct iovec *iov, int max) {
    int count = 0;
    for (const struct kw_seg *seg = q->head; seg && count < max; seg = seg->next) {
        iov[count].iov_base = seg->chunk->data + seg->off;
        iov[count].iov_len = seg->len;
        count++;
    }
    return count;
}

KW_NOINLINE void kw_outq_consume(struct kw_outq *q, struct kw_pool *pool, size_t len) {
    KW_ASSERT(len <= q->bytes);
    q->bytes -= len;
    while (q->head && len >= q->head->len) {
        struct kw_seg *seg = q->head;
        len -= seg->len;
        q->head = seg->next;
        if (!q->head) q->tail = NULL;
        seg_free(pool, seg);
    }
    if (len > 0) {
        KW_ASSERT(q->head);
        q->head->off += len;
        q->head->len -= len;
    }
}

KW_INLINE void kw_outq_clear(struct kw_outq *q, struct kw_pool *pool) {
    if (q->head) kw_outq_consume(q, pool, q->bytes);
}

size_t kw_outq_peek(const struct kw_outq *q, char *out, size_t max) {
    size_t got = 0;
    for (const struct kw_seg *seg = q->head; seg && got < max; seg = seg->next) {
        size_t take = seg->len < max - got ? seg->len : max - got;
        memcpy(out + got, seg->chunk->data + seg->off, take);
        got += take;
    }
    return got;
}

void kw_outq_append_to(const struct kw_outq *q, size_t skip, struct kw_str *out) {
    for (const struct kw_seg *seg = q->head; seg; seg = seg->next) {
        size_t skipped = skip < seg->len ? skip : seg->len;
        kw_str_append(out, seg->chunk->data + seg->off + skipped, seg->len - skipped);
        skip -= skipped;
    }
}
