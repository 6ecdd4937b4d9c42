/*
 * The pages form a ring buffer of 25-byte rows (ID, version, code). An open-addressing index maps IDs to rows; it is
 * rebuilt on load. Error codes are stored as stable numbers that are independent of the error table.
 */
#include "meta/state/dedup.h"

#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

enum { ROW = KW_REQUEST_ID_SIZE + 9, PAGE_ROWS = 64, INDEX_MIN = 64, SEED = 0x6964 /* "id" */ };

/* A snapshot with a higher count is invalid. */
#define ADDED_MAX (UINT64_MAX / 4)

/* Snapshots store indexes into this array, so only append to it. */
static const int codes[] = {0, KW_ECONFLICT, KW_ELIMIT, KW_EINVALID, KW_EUNKNOWN};

static unsigned code_number(int code) {
    unsigned i = 0;
    while (i < KW_ARRAY_LEN(codes) && codes[i] != code) i++;
    KW_ASSERT(i < KW_ARRAY_LEN(codes));
    return i;
}

static const unsigned char *row_at(const struct kw_dedup *requests, size_t row) {
    size_t len;
    return kw_pages_read(&requests->pages, row / PAGE_ROWS, &len) + row % PAGE_ROWS * ROW;
}

static void row_read(const unsigned char *row, struct kw_meta_record_result *result) {
    result->version = kw_get64(row + KW_REQUEST_ID_SIZE);
    result->code = codes[row[KW_REQUEST_ID_SIZE + 8]];
}

size_t kw_dedup_count(const struct kw_dedup *requests) {
    return (size_t)(requests->added < KW_DEDUP_MAX ? requests->added : KW_DEDUP_MAX);
}

size_t kw_dedup_pages(uint64_t added) {
    return (size_t)(((added < KW_DEDUP_MAX ? added : KW_DEDUP_MAX) + PAGE_ROWS - 1) / PAGE_ROWS);
}

void kw_dedup_row(const struct kw_dedup *requests, size_t nth, const unsigned char **id,
                  struct kw_meta_record_result *result) {
    size_t first = requests->added > KW_DEDUP_MAX ? (size_t)(requests->added % KW_DEDUP_MAX) : 0;
    *id = row_at(requests, (first + nth) % KW_DEDUP_MAX);
    row_read(*id, result);
}

/* ---- the index ---- */

static size_t index_start(const struct kw_dedup *requests, const unsigned char *id) {
    return (size_t)kw_pages_hash(id, KW_REQUEST_ID_SIZE, SEED) & (requests->index_capacity - 1);
}

/* Returns the index position of `id`, or the free position where it belongs. */
static size_t index_probe(const struct kw_dedup *requests, const unsigned char *id) {
    size_t at = index_start(requests, id);
    while (requests->index[at] && memcmp(row_at(requests, requests->index[at] - 1), id, KW_REQUEST_ID_SIZE) != 0) {
        at = (at + 1) & (requests->index_capacity - 1);
    }
    return at;
}

/* Backward-shift deletion: moves later entries into the hole, so that no probe stops early. */
static void index_remove(struct kw_dedup *requests, size_t hole) {
    size_t mask = requests->index_capacity - 1;
    for (size_t at = (hole + 1) & mask; requests->index[at]; at = (at + 1) & mask) {
        size_t from = index_start(requests, row_at(requests, requests->index[at] - 1));
        if (((at - from) & mask) < ((at - hole) & mask)) continue;
        requests->index[hole] = requests->index[at];
        hole = at;
    }
    requests->index[hole] = 0;
}

/* Rebuilds the index with capacity for `rows` rows. Returns false on a duplicate ID. */
static bool index_build(struct kw_dedup *requests, size_t rows) {
    size_t capacity = INDEX_MIN;
    while (capacity < rows * 2) capacity *= 2;
    kw_free(requests->index);
    requests->index = kw_calloc(capacity, sizeof(*requests->index));
    requests->index_capacity = capacity;
    for (size_t row = 0; row < kw_dedup_count(requests); row++) {
        size_t at = index_probe(requests, row_at(requests, row));
        if (requests->index[at]) return false;
        requests->index[at] = (uint32_t)row + 1;
    }
    return true;
}

/* ---- public API ---- */

void kw_dedup_deinit(struct kw_dedup *requests) {
    kw_pages_deinit(&requests->pages);
    kw_free(requests->index);
    *requests = (struct kw_dedup){0};
}

size_t kw_dedup_bytes(const struct kw_dedup *requests) {
    return requests->pages.heap_bytes + requests->index_capacity * sizeof(*requests->index);
}

bool kw_dedup_find(const struct kw_dedup *requests, const unsigned char *id, struct kw_meta_record_result *result) {
    if (requests->added == 0) return false;
    size_t at = index_probe(requests, id);
    if (!requests->index[at]) return false;
    row_read(row_at(requests, requests->index[at] - 1), result);
    return true;
}

static unsigned char *row_to_write(struct kw_dedup *requests, size_t row) {
    size_t page = row / PAGE_ROWS, at = row % PAGE_ROWS * ROW, len;
    if (page == requests->pages.count) return kw_pages_push(&requests->pages, ROW);
    kw_pages_read(&requests->pages, page, &len);
    return kw_pages_edit(&requests->pages, page, at, at < len ? ROW : 0, ROW);
}

static void row_write(struct kw_dedup *requests, size_t row, const unsigned char *id,
                      const struct kw_meta_record_result *result) {
    unsigned char *bytes = row_to_write(requests, row);
    memcpy(bytes, id, KW_REQUEST_ID_SIZE);
    kw_put64(bytes + KW_REQUEST_ID_SIZE, result->version);
    bytes[KW_REQUEST_ID_SIZE + 8] = (unsigned char)code_number(result->code);
    kw_pages_seal(&requests->pages, row / PAGE_ROWS);
}

void kw_dedup_replace(struct kw_dedup *requests, const unsigned char *id, const struct kw_meta_record_result *result) {
    uint32_t entry = requests->added ? requests->index[index_probe(requests, id)] : 0;
    if (entry) row_write(requests, entry - 1, id, result);
}

void kw_dedup_add(struct kw_dedup *requests, const unsigned char *id, const struct kw_meta_record_result *result) {
    size_t count = kw_dedup_count(requests), row = (size_t)(requests->added % KW_DEDUP_MAX);
    if (count == KW_DEDUP_MAX) index_remove(requests, index_probe(requests, row_at(requests, row)));
    size_t after = count < KW_DEDUP_MAX ? count + 1 : count;
    if (after * 2 > requests->index_capacity) {
        bool built = index_build(requests, after);
        KW_ASSERT(built);
    }
    row_write(requests, row, id, result);
    requests->added++;
    size_t at = index_probe(requests, id);
    KW_ASSERT(!requests->index[at]);
    requests->index[at] = (uint32_t)row + 1;
}

bool kw_dedup_adopt(struct kw_dedup *requests) {
    size_t rows = kw_dedup_count(requests);
    if (requests->added > ADDED_MAX || requests->pages.count != kw_dedup_pages(requests->added)) return false;
    for (size_t page = 0; page < requests->pages.count; page++) {
        size_t len, left = rows - page * PAGE_ROWS;
        const unsigned char *bytes = kw_pages_read(&requests->pages, page, &len);
        if (len != (left < PAGE_ROWS ? left : PAGE_ROWS) * ROW) return false;
        for (size_t at = ROW - 1; at < len; at += ROW) {
            if (bytes[at] >= KW_ARRAY_LEN(codes)) return false;
        }
    }
    return index_build(requests, rows);
}
