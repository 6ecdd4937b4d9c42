/*
 * A hash table whose pages have the same layout in memory and in a snapshot. Taking an image costs one reference per
 * chunk of pages, and later writes copy only the pages that they touch (pages.h). A snapshot of a million records
 * therefore does not stall the event loop.
 *
 * The pages depend only on the sequence of operations, on any platform. Not thread-safe, except that another thread may
 * read and free an image.
 */
#pragma once

#include "base/base.h"

struct kw_pages_table;

enum { KW_PAGES_TABLE_KEY_MAX = 64 * 1024, KW_PAGES_TABLE_VALUE_MAX = 16 * 1024 * 1024 }; /* bytes */

/* A record, borrowed until the table changes. */
struct kw_pages_table_item {
    const void *key;
    size_t key_len;
    const void *value;
    size_t value_len;
    uint64_t version; /* as passed to kw_pages_table_put */
};

struct kw_pages_table *kw_pages_table_new(void);
void kw_pages_table_free(struct kw_pages_table *table); /* accepts NULL; images remain valid */

size_t kw_pages_table_count(const struct kw_pages_table *table);
int kw_pages_table_compare_items(const void *a, const void *b); /* by key, for qsort() */
/* Returns the allocated bytes, excluding pages that only images reference. */
size_t kw_pages_table_bytes(const struct kw_pages_table *table);
/* Returns the highest version ever stored, or 0. */
uint64_t kw_pages_table_newest(const struct kw_pages_table *table);

bool kw_pages_table_get(const struct kw_pages_table *table, const void *key, size_t key_len,
                        struct kw_pages_table_item *out);
/* Inserts or replaces a record, and returns true if the key existed. Key and value must not point into the table. */
bool kw_pages_table_put(struct kw_pages_table *table, const void *key, size_t key_len, const void *value,
                        size_t value_len, uint64_t version);
/* Returns true if the key existed. */
bool kw_pages_table_delete(struct kw_pages_table *table, const void *key, size_t key_len);

/*
 * Iterates over all records in a deterministic order. `*cursor` starts at 0. Returns false at the end. The table must
 * not change during the iteration.
 */
bool kw_pages_table_next(const struct kw_pages_table *table, uint64_t *cursor, struct kw_pages_table_item *out);

/* An immutable snapshot of the table. */
struct kw_pages_table_image;
struct kw_pages_table_image *kw_pages_table_freeze(struct kw_pages_table *table);
/*
 * One checksummed piece of an image, borrowed until kw_pages_table_image_free. Pieces are written in order. The
 * `pieces` array must hold kw_pages_table_image_count entries.
 */
struct kw_image_piece {
    const void *base;
    size_t len;
};
size_t kw_pages_table_image_count(const struct kw_pages_table_image *image);
void kw_pages_table_image_pieces(const struct kw_pages_table_image *image, struct kw_image_piece *pieces);
void kw_pages_table_image_free(struct kw_pages_table_image *image); /* any thread */

/*
 * Loads a table from an untrusted image and sets `*used` to the bytes consumed. Returns 0, or an error with the reason
 * in `why`: KW_EPROTOCOL (truncated, corrupt or not canonical), KW_EUNKNOWN (newer format) or KW_ENOMEM.
 */
int kw_pages_table_load(struct kw_pages_table **out, const void *bytes, size_t len, size_t *used, char *why,
                        size_t why_size);
