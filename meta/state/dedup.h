/*
 * Request deduplication: caches the results of the most recent requests that had an ID, so that a retry gets the
 * original result and is not applied twice. The oldest result is evicted first. The cache is replicated state, stored
 * in pages (pages.h) for snapshots. Not thread-safe.
 */
#pragma once

#include "meta/state/record.h"
#include "meta/state/state.h"
#include "raft/pages/pages.h"

enum { KW_DEDUP_MAX = 65536 };

struct kw_dedup {
    struct kw_pages pages; /* ring buffer of rows */
    uint64_t added;        /* total; the next row is added % KW_DEDUP_MAX */
    uint32_t *index;       /* owned; open addressing: row + 1, or 0 if free */
    size_t index_capacity; /* a power of two */
};

void kw_dedup_deinit(struct kw_dedup *requests);
size_t kw_dedup_bytes(const struct kw_dedup *requests);
size_t kw_dedup_count(const struct kw_dedup *requests);

/* Looks up the result of `id`. Returns false if it is not cached. */
bool kw_dedup_find(const struct kw_dedup *requests, const unsigned char *id, struct kw_meta_record_result *result);
/* `id` must not be cached yet. */
void kw_dedup_add(struct kw_dedup *requests, const unsigned char *id, const struct kw_meta_record_result *result);
/* Replaces the result of `id`. Does nothing if `id` is not cached. */
void kw_dedup_replace(struct kw_dedup *requests, const unsigned char *id, const struct kw_meta_record_result *result);
/* Reads the `nth` oldest cached result. */
void kw_dedup_row(const struct kw_dedup *requests, size_t nth, const unsigned char **id,
                  struct kw_meta_record_result *result);

/* Returns the number of pages that `added` requests occupy. */
size_t kw_dedup_pages(uint64_t added);
/* Validates `pages` and `added` from a snapshot, and rebuilds the index. Returns false if they are invalid. */
bool kw_dedup_adopt(struct kw_dedup *requests);
