/*
 * Serializes and loads a table image: a checksummed header, the bucket pages, then the large-record pages. Pages
 * already carry checksums, so taking an image computes only the header's. Loading verifies the invariants: each key
 * appears once and in the right bucket, and each large page is referenced once.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"
#include "raft/state/table_internal.h"

/* u32 magic, u32 format, u32 buckets, u32 large pages, u64 records, u64 newest version, u64 header checksum */
enum { HEADER = 40, HEADER_SUMMED = 32, MAGIC = 0x4c42544b /* "KTBL" */, FORMAT = 1 };

enum { FEW_ITEMS = 64 }; /* up to this many items per page are compared pairwise */

struct kw_ptable_image {
    unsigned char header[HEADER];
    struct kw_pages_image buckets, large;
};

struct kw_ptable_image *kw_ptable_freeze(struct kw_ptable *table) {
    struct kw_ptable_image *image = kw_malloc(sizeof(*image));
    KW_ASSERT(table->buckets.count <= UINT32_MAX);
    kw_put32(image->header, MAGIC);
    kw_put32(image->header + 4, FORMAT);
    kw_put32(image->header + 8, (uint32_t)table->buckets.count);
    kw_put32(image->header + 12, (uint32_t)table->large.count);
    kw_put64(image->header + 16, table->count);
    kw_put64(image->header + 24, table->newest);
    kw_put64(image->header + HEADER_SUMMED, kw_hash64(image->header, HEADER_SUMMED, MAGIC));

    kw_pages_freeze(&table->buckets, &image->buckets);
    kw_pages_freeze(&table->large, &image->large);
    return image;
}

size_t kw_ptable_image_count(const struct kw_ptable_image *image) {
    return 1 + image->buckets.count + image->large.count;
}

void kw_ptable_image_pieces(const struct kw_ptable_image *image, struct kw_pattern_part *pieces) {
    pieces[0] = (struct kw_pattern_part){image->header, HEADER};
    kw_pages_image_pieces(&image->buckets, pieces + 1);
    kw_pages_image_pieces(&image->large, pieces + 1 + image->buckets.count);
}

void kw_ptable_image_free(struct kw_ptable_image *image) {
    kw_pages_image_deinit(&image->buckets);
    kw_pages_image_deinit(&image->large);
    kw_free(image);
}

/* ---- loading ---- */

struct loader {
    struct kw_ptable *table;
    unsigned char *referenced; /* owned; one flag per large page */
    size_t references;
    size_t items;
    const char *error; /* the reason for a failure */
};

static bool reject(struct loader *l, const char *error) {
    l->error = error;
    return false;
}

/* Validates an item of `bucket`, and returns its record and hash. */
static bool check_item(struct loader *l, size_t bucket, const struct kw_item *item, struct kw_ptable_item *record,
                       uint64_t *hash) {
    *record = item->plain;
    if (item->large) {
        size_t len;
        if (item->number >= l->table->large.count) return reject(l, "reference to a missing page");
        if (l->referenced[item->number]) return reject(l, "duplicate reference to a page");
        l->referenced[item->number] = 1;
        l->references++;
        const unsigned char *page = kw_pages_read(&l->table->large, item->number, &len);
        if (!kw_item_read_large(record, page, len)) return reject(l, "large record with inconsistent lengths");
        if (KW_ITEM_HEADER + record->key_len + record->value_len <= KW_ITEM_SMALL_MAX) {
            return reject(l, "small record on a large-record page");
        }
    }
    *hash = kw_ptable_hash(record->key, record->key_len);
    if (item->large && *hash != item->hash) return reject(l, "reference to another key's page");
    if (kw_ptable_bucket(l->table, *hash) != bucket) return reject(l, "record in the wrong bucket");
    if (record->version > l->table->newest) return reject(l, "record version is ahead of the table");
    return true;
}

static int by_key(const void *a, const void *b) {
    const struct kw_ptable_item *one = a, *other = b;
    return kw_bytes_compare(one->key, one->key_len, other->key, other->key_len);
}

/* Returns true if a key appears twice. A page has many items only when hashes collide. */
static bool has_duplicate(struct kw_ptable_item *records, const uint64_t *hashes, size_t count) {
    if (count > FEW_ITEMS) {
        qsort(records, count, sizeof(*records), by_key);
        for (size_t i = 1; i < count; i++) {
            if (by_key(&records[i - 1], &records[i]) == 0) return true;
        }
        return false;
    }
    for (size_t i = 1; i < count; i++) {
        for (size_t j = 0; j < i; j++) {
            if (hashes[i] == hashes[j] && by_key(&records[i], &records[j]) == 0) return true;
        }
    }
    return false;
}

/* Counts a page's items. Returns false unless they fill it exactly. */
static bool count_items(const unsigned char *page, size_t len, size_t *count) {
    struct kw_item item;
    size_t at = 0;
    for (*count = 0; at < len && kw_item_read(&item, page + at, len - at); at += item.size) (*count)++;
    return at == len;
}

static int check_bucket(struct loader *l, size_t bucket) {
    struct kw_ptable_item few_records[FEW_ITEMS], *records = few_records;
    uint64_t few_hashes[FEW_ITEMS], *hashes = few_hashes;
    size_t len, count;
    const unsigned char *page = kw_pages_read(&l->table->buckets, bucket, &len);
    int rc = KW_EPROTOCOL;

    if (!count_items(page, len, &count)) {
        l->error = "page with inconsistent record lengths";
        return rc;
    }
    if (count > FEW_ITEMS) {
        records = kw_calloc_try(count, sizeof(*records));
        hashes = kw_calloc_try(count, sizeof(*hashes));
        if (!records || !hashes) {
            rc = KW_ENOMEM;
            goto done;
        }
    }
    struct kw_item item;
    for (size_t at = 0, i = 0; i < count; i++, at += item.size) {
        if (!kw_item_read(&item, page + at, len - at) || !check_item(l, bucket, &item, &records[i], &hashes[i])) {
            goto done;
        }
    }
    if (has_duplicate(records, hashes, count)) {
        l->error = "duplicate key";
        goto done;
    }
    l->items += count;
    l->table->bytes += len;
    rc = 0;
done:
    if (records != few_records) kw_free(records);
    if (hashes != few_hashes) kw_free(hashes);
    return rc;
}

static int check_records(struct loader *l) {
    for (size_t i = 0; i < l->table->buckets.count; i++) {
        int rc = check_bucket(l, i);
        if (rc != 0) return rc;
    }
    l->error = "unreferenced page";
    if (l->references != l->table->large.count) return KW_EPROTOCOL;
    l->error = "record count does not match the header";
    return l->items == l->table->count ? 0 : KW_EPROTOCOL;
}

/* Loads the header and pages. The records are validated afterward. */
static int load_pages(struct loader *l, const unsigned char *bytes, size_t len, size_t *used) {
    struct kw_ptable *table = l->table;
    l->error = "truncated header";
    if (len < HEADER) return KW_EPROTOCOL;
    l->error = "corrupt header";
    if (kw_get32(bytes) != MAGIC || kw_get64(bytes + HEADER_SUMMED) != kw_hash64(bytes, HEADER_SUMMED, MAGIC)) {
        return KW_EPROTOCOL;
    }
    l->error = "table has a newer format";
    if (kw_get32(bytes + 4) != FORMAT) return KW_EUNKNOWN;
    size_t buckets = kw_get32(bytes + 8), large = kw_get32(bytes + 12), part;
    table->newest = kw_get64(bytes + 24);
    table->count = (size_t)kw_get64(bytes + 16);
    l->error = "corrupt or truncated page";
    if (buckets == 0 || buckets + large > (len - HEADER) / KW_PAGE_HEADER) return KW_EPROTOCOL;

    *used = HEADER;
    int rc = kw_pages_load(&table->buckets, buckets, bytes + *used, len - *used, &part);
    if (rc != 0) return rc;
    *used += part;
    rc = kw_pages_load(&table->large, large, bytes + *used, len - *used, &part);
    if (rc != 0) return rc;
    *used += part;
    table->mask = kw_ptable_mask(buckets);
    return 0;
}

int kw_ptable_load(struct kw_ptable **out, const void *bytes, size_t len, size_t *used, char *why, size_t why_size) {
    struct loader l = {.error = ""};
    l.table = kw_calloc_try(1, sizeof(*l.table));
    int rc = l.table ? load_pages(&l, bytes, len, used) : KW_ENOMEM;
    if (rc == 0) {
        l.referenced = kw_calloc_try(l.table->large.count, 1);
        rc = l.referenced ? check_records(&l) : KW_ENOMEM;
        kw_free(l.referenced);
    }
    if (rc != 0) {
        kw_ptable_free(l.table);
        return kw_error_explain(rc, why, why_size, "%s", rc == KW_ENOMEM ? kw_error_text(rc) : l.error);
    }
    *out = l.table;
    return 0;
}
