/*
 * A list of copy-on-write pages, shared between the live state and its snapshot images. A page has the same layout in
 * memory and in a snapshot: a header with length and checksum, then the content.
 *
 * One thread modifies a list, and another may read and free its images. Only kw_pages_load reports allocation failure.
 */
#pragma once

#include "raft/pages/bytes.h"
#include "raft/pages/table.h"

enum { KW_PAGE_HEADER = 16 }; /* bytes: u32 content length, u32 magic, u64 content checksum */

struct kw_pages_chunk;

struct kw_pages {
    struct kw_pages_chunk **chunks; /* owned; each holds several pages */
    size_t chunk_capacity;
    size_t count;      /* pages */
    size_t heap_bytes; /* allocated bytes */
};

void kw_pages_deinit(struct kw_pages *pages); /* images remain valid */

/* Returns a page's content, which is borrowed until the page changes. */
const unsigned char *kw_pages_read(const struct kw_pages *pages, size_t nth, size_t *len);

/*
 * Replaces the `old` bytes at offset `at` with a gap of `fresh` bytes, and returns the gap. The caller fills it, then
 * calls kw_pages_seal.
 */
unsigned char *kw_pages_edit(struct kw_pages *pages, size_t nth, size_t at, size_t old, size_t fresh);
void kw_pages_seal(struct kw_pages *pages, size_t nth); /* writes the checksum */

/* Appends a page of `len` bytes, which the caller fills and seals. */
unsigned char *kw_pages_push(struct kw_pages *pages, size_t len);
/* Removes page `nth` and moves the last page to its position. */
void kw_pages_drop(struct kw_pages *pages, size_t nth);

/* An immutable snapshot of the list. */
struct kw_pages_image {
    struct kw_pages_chunk **chunks; /* owned */
    size_t count;                   /* pages */
};

/* Creates an image by taking one reference per chunk. */
void kw_pages_freeze(const struct kw_pages *pages, struct kw_pages_image *image);
/* Writes `image->count` pieces to `pieces`. */
void kw_pages_image_pieces(const struct kw_pages_image *image, struct kw_image_piece *pieces);
void kw_pages_image_deinit(struct kw_pages_image *image); /* any thread */

/*
 * Loads `count` pages into an empty list, and advances the reader past them. Returns 0, KW_EPROTOCOL if they are
 * truncated or corrupt, or KW_ENOMEM. Call kw_pages_deinit even after a failure.
 */
int kw_pages_load(struct kw_pages *pages, size_t count, struct kw_reader *reader);
