/*
 * Linear hashing: buckets are split one at a time as the table grows and merged as it shrinks, so no operation touches
 * more than a few pages. The bucket count depends on the stored bytes. Items are packed in insertion order. A large
 * record has its own page, which a small item references by number. When a large page is removed, the last one takes
 * its number.
 *
 * No operation fails. Each updates the checksums of the pages that it changed, so an image can be taken at any time.
 */
#include "raft/pages/table.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"
#include "raft/pages/pages.h"

enum {
    ITEM_HEADER = 12,      /* u16 key length, u16 value length, u64 version; key and value follow */
    ITEM_SMALL_MAX = 1024, /* largest item stored in a bucket page, in bytes */
    ITEM_LARGE = 0xffff,   /* value length that marks a reference: u16 0, this, u64 hash, u32 large page number */
    ITEM_LARGE_SIZE = 16,
    LARGE_HEADER = 16, /* u64 version, u32 key length, u32 value length; key and value follow */
};

struct kw_pages_table {
    struct kw_pages buckets; /* one page each */
    struct kw_pages large;   /* one page per record, unordered */
    size_t count;            /* records */
    uint64_t newest;         /* highest version ever stored */
    uint64_t bytes;          /* total content of the bucket pages */
    uint64_t mask;           /* smallest 2^k - 1 that covers all buckets */
};

/* One item of a bucket page. */
struct item {
    size_t size;                      /* on the page */
    bool large;                       /* a reference to a large page */
    uint64_t hash;                    /* of the key, if large */
    uint32_t number;                  /* page number, if large */
    struct kw_pages_table_item plain; /* the record, if not large */
};

enum {
    FULL = 1280,          /* average bytes per bucket above which one is split */
    SPARSE = 480,         /* average below which two are merged */
    STEPS_MAX = 2,        /* splits or merges per change */
    CURSOR_NTH = 32,      /* cursor bits for the position in a bucket */
    HASH_SEED = 0x6b6579, /* "key" */
};

/* The position of a key, or where it would be inserted. */
struct position {
    bool found;
    size_t bucket, at; /* offset on its page */
    uint64_t hash;
    struct item item;                  /* when found */
    struct kw_pages_table_item record; /* when found */
};

/* ---- items ---- */

/* Parses the item at `at`. Returns false if it is malformed or extends past `len` bytes. */
static bool item_read(struct item *item, const unsigned char *at, size_t len) {
    if (len < ITEM_HEADER) return false;
    size_t key_len = kw_get16(at), value_len = kw_get16(at + 2);
    uint64_t number = kw_get64(at + 4);
    if (value_len == ITEM_LARGE) {
        if (key_len != 0 || len < ITEM_LARGE_SIZE) return false;
        *item =
            (struct item){.size = ITEM_LARGE_SIZE, .large = true, .hash = number, .number = kw_get32(at + ITEM_HEADER)};
        return true;
    }
    *item = (struct item){
        .size = ITEM_HEADER + key_len + value_len,
        .plain = {at + ITEM_HEADER, key_len, at + ITEM_HEADER + key_len, value_len, number},
    };
    return item->size <= len && item->size <= ITEM_SMALL_MAX;
}

/* Parses a large page. Returns false if its lengths are inconsistent. */
static bool item_read_large(struct kw_pages_table_item *item, const unsigned char *at, size_t len) {
    if (len < LARGE_HEADER) return false;
    size_t key_len = kw_get32(at + 8), value_len = kw_get32(at + 12);
    *item =
        (struct kw_pages_table_item){at + LARGE_HEADER, key_len, at + LARGE_HEADER + key_len, value_len, kw_get64(at)};
    return key_len <= KW_PAGES_TABLE_KEY_MAX && value_len <= KW_PAGES_TABLE_VALUE_MAX &&
           len == LARGE_HEADER + key_len + value_len;
}

static void copy(unsigned char *to, const void *from, size_t len) {
    if (len > 0) memcpy(to, from, len);
}

static void write_small(unsigned char *at, const struct kw_pages_table_item *item) {
    kw_put16(at, (uint16_t)item->key_len);
    kw_put16(at + 2, (uint16_t)item->value_len);
    kw_put64(at + 4, item->version);
    copy(at + ITEM_HEADER, item->key, item->key_len);
    copy(at + ITEM_HEADER + item->key_len, item->value, item->value_len);
}

static void write_large(unsigned char *at, const struct kw_pages_table_item *item) {
    kw_put64(at, item->version);
    kw_put32(at + 8, (uint32_t)item->key_len);
    kw_put32(at + 12, (uint32_t)item->value_len);
    copy(at + LARGE_HEADER, item->key, item->key_len);
    copy(at + LARGE_HEADER + item->key_len, item->value, item->value_len);
}

static void write_reference(unsigned char *at, uint64_t hash, uint32_t number) {
    kw_put16(at, 0);
    kw_put16(at + 2, ITEM_LARGE);
    kw_put64(at + 4, hash);
    kw_put32(at + ITEM_HEADER, number);
}

/* ---- buckets ---- */

static uint64_t key_hash(const void *key, size_t len) {
    return kw_pages_hash(key, len, HASH_SEED);
}

static size_t bucket_of(const struct kw_pages_table *table, uint64_t hash) {
    uint64_t bucket = hash & table->mask;
    return (size_t)(bucket < table->buckets.count ? bucket : hash & (table->mask >> 1));
}

static uint64_t mask_for(size_t buckets) {
    uint64_t mask = 0;
    while (mask + 1 < buckets) mask = mask * 2 + 1;
    return mask;
}

/* Returns the record for an item of a valid page. */
static struct kw_pages_table_item item_record(const struct kw_pages_table *table, const struct item *item) {
    if (!item->large) return item->plain;
    struct kw_pages_table_item record;
    size_t len;
    const unsigned char *page = kw_pages_read(&table->large, item->number, &len);
    bool ok = item_read_large(&record, page, len);
    KW_ASSERT(ok);
    return record;
}

static uint64_t item_hash(const struct item *item) {
    return item->large ? item->hash : key_hash(item->plain.key, item->plain.key_len);
}

static bool item_is(const struct kw_pages_table *table, const struct item *item, const struct position *pos,
                    const void *key, size_t key_len, struct kw_pages_table_item *record) {
    if (item->large ? item->hash != pos->hash : item->plain.key_len != key_len) return false;
    *record = item_record(table, item);
    return record->key_len == key_len && (key_len == 0 || memcmp(record->key, key, key_len) == 0);
}

static void find(const struct kw_pages_table *table, const void *key, size_t key_len, struct position *pos) {
    pos->found = false;
    pos->hash = key_hash(key, key_len);
    pos->bucket = bucket_of(table, pos->hash);
    size_t len;
    const unsigned char *page = kw_pages_read(&table->buckets, pos->bucket, &len);
    for (pos->at = 0; pos->at < len; pos->at += pos->item.size) {
        bool ok = item_read(&pos->item, page + pos->at, len - pos->at);
        KW_ASSERT(ok);
        pos->found = item_is(table, &pos->item, pos, key, key_len, &pos->record);
        if (pos->found) return;
    }
}

/* Splits the next bucket. Items keep their order. */
static void split(struct kw_pages_table *table) {
    size_t fresh = table->buckets.count, len;
    table->mask = mask_for(fresh + 1);
    size_t from = fresh & (size_t)(table->mask >> 1);
    const unsigned char *page = kw_pages_read(&table->buckets, from, &len);
    unsigned char *kept = kw_malloc(len), *moved = kw_malloc(len);
    size_t kept_len = 0, moved_len = 0;
    struct item item;
    for (size_t at = 0; at < len && item_read(&item, page + at, len - at); at += item.size) {
        bool moves = (item_hash(&item) & table->mask) == fresh;
        memcpy(moves ? moved + moved_len : kept + kept_len, page + at, item.size);
        *(moves ? &moved_len : &kept_len) += item.size;
    }
    KW_ASSERT(kept_len + moved_len == len);
    copy(kw_pages_push(&table->buckets, moved_len), moved, moved_len);
    kw_pages_seal(&table->buckets, fresh);
    copy(kw_pages_edit(&table->buckets, from, 0, len, kept_len), kept, kept_len);
    kw_pages_seal(&table->buckets, from);
    kw_free(kept);
    kw_free(moved);
}

/* Merges the last bucket into the one that it was split from. */
static void merge(struct kw_pages_table *table) {
    size_t last = table->buckets.count - 1, to = last & (size_t)(table->mask >> 1), len, to_len;
    kw_pages_read(&table->buckets, to, &to_len);
    kw_pages_read(&table->buckets, last, &len);
    unsigned char *gap = kw_pages_edit(&table->buckets, to, to_len, 0, len);
    copy(gap, kw_pages_read(&table->buckets, last, &len), len);
    kw_pages_seal(&table->buckets, to);
    kw_pages_drop(&table->buckets, last);
    table->mask = mask_for(last);
}

static void balance(struct kw_pages_table *table) {
    for (int step = 0; step < STEPS_MAX && table->bytes > table->buckets.count * FULL; step++) split(table);
    for (int step = 0; step < STEPS_MAX && table->buckets.count > 1 && table->bytes < table->buckets.count * SPARSE;
         step++) {
        merge(table);
    }
}

/* Resizes the item at `pos` to `size` bytes, or appends one if none was found. The caller fills and seals it. */
static unsigned char *replace(struct kw_pages_table *table, const struct position *pos, size_t size) {
    size_t old = pos->found ? pos->item.size : 0;
    table->bytes += size - old;
    return kw_pages_edit(&table->buckets, pos->bucket, pos->at, old, size);
}

/* ---- large records ---- */

/* Repoints the reference to large page `number` at page `new_number`. */
static void renumber(struct kw_pages_table *table, uint32_t number, uint32_t new_number) {
    struct kw_pages_table_item record = item_record(table, &(struct item){.large = true, .number = number});
    struct position pos;
    find(table, record.key, record.key_len, &pos);
    KW_ASSERT(pos.found && pos.item.large && pos.item.number == number);
    write_reference(replace(table, &pos, ITEM_LARGE_SIZE), pos.hash, new_number);
    kw_pages_seal(&table->buckets, pos.bucket);
}

/* Removes a large page. The caller replaces the item that refers to it. */
static void drop_large(struct kw_pages_table *table, uint32_t number) {
    uint32_t last = (uint32_t)(table->large.count - 1);
    if (number != last) renumber(table, last, number);
    kw_pages_drop(&table->large, number);
}

static void put_large(struct kw_pages_table *table, const struct position *pos,
                      const struct kw_pages_table_item *item) {
    size_t size = LARGE_HEADER + item->key_len + item->value_len, old;
    if (pos->found && pos->item.large) {
        kw_pages_read(&table->large, pos->item.number, &old);
        write_large(kw_pages_edit(&table->large, pos->item.number, 0, old, size), item);
        kw_pages_seal(&table->large, pos->item.number);
        return;
    }
    size_t number = table->large.count;
    KW_ASSERT(number < UINT32_MAX);
    write_large(kw_pages_push(&table->large, size), item);
    kw_pages_seal(&table->large, number);
    write_reference(replace(table, pos, ITEM_LARGE_SIZE), pos->hash, (uint32_t)number);
    kw_pages_seal(&table->buckets, pos->bucket);
}

/* ---- public API ---- */

struct kw_pages_table *kw_pages_table_new(void) {
    struct kw_pages_table *table = kw_calloc(1, sizeof(*table));
    kw_pages_push(&table->buckets, 0);
    kw_pages_seal(&table->buckets, 0);
    return table;
}

void kw_pages_table_free(struct kw_pages_table *table) {
    if (!table) return;
    kw_pages_deinit(&table->buckets);
    kw_pages_deinit(&table->large);
    kw_free(table);
}

size_t kw_pages_table_count(const struct kw_pages_table *table) {
    return table->count;
}

size_t kw_pages_table_bytes(const struct kw_pages_table *table) {
    return sizeof(*table) + table->buckets.heap_bytes + table->large.heap_bytes;
}

uint64_t kw_pages_table_newest(const struct kw_pages_table *table) {
    return table->newest;
}

bool kw_pages_table_get(const struct kw_pages_table *table, const void *key, size_t key_len,
                        struct kw_pages_table_item *out) {
    struct position pos;
    find(table, key, key_len, &pos);
    if (pos.found) *out = pos.record;
    return pos.found;
}

bool kw_pages_table_put(struct kw_pages_table *table, const void *key, size_t key_len, const void *value,
                        size_t value_len, uint64_t version) {
    KW_ASSERT(key_len <= KW_PAGES_TABLE_KEY_MAX && value_len <= KW_PAGES_TABLE_VALUE_MAX);
    const struct kw_pages_table_item item = {key, key_len, value, value_len, version};
    size_t size = ITEM_HEADER + key_len + value_len;
    struct position pos;

    find(table, key, key_len, &pos);
    if (size > ITEM_SMALL_MAX) {
        put_large(table, &pos, &item);
    } else {
        if (pos.found && pos.item.large) drop_large(table, pos.item.number);
        write_small(replace(table, &pos, size), &item);
        kw_pages_seal(&table->buckets, pos.bucket);
    }
    if (!pos.found) table->count++;
    if (version > table->newest) table->newest = version;
    balance(table);
    return pos.found;
}

bool kw_pages_table_delete(struct kw_pages_table *table, const void *key, size_t key_len) {
    struct position pos;
    find(table, key, key_len, &pos);
    if (!pos.found) return false;
    if (pos.item.large) drop_large(table, pos.item.number);
    replace(table, &pos, 0);
    kw_pages_seal(&table->buckets, pos.bucket);
    table->count--;
    balance(table);
    return true;
}

/* The cursor counts items, not bytes, so that an untrusted cursor cannot point into the middle of an item. */
bool kw_pages_table_next(const struct kw_pages_table *table, uint64_t *cursor, struct kw_pages_table_item *out) {
    uint64_t nth = *cursor & ((UINT64_C(1) << CURSOR_NTH) - 1);
    for (uint64_t bucket = *cursor >> CURSOR_NTH; bucket < table->buckets.count; bucket++, nth = 0) {
        size_t len, at = 0;
        const unsigned char *page = kw_pages_read(&table->buckets, (size_t)bucket, &len);
        struct item item;
        for (uint64_t i = 0; at < len && item_read(&item, page + at, len - at); at += item.size, i++) {
            if (i < nth) continue;
            *out = item_record(table, &item);
            *cursor = (bucket << CURSOR_NTH) + nth + 1;
            return true;
        }
    }
    return false;
}

/*
 * ---- images
 * Serializes and loads a table image: a checksummed header, the bucket pages, then the large-record pages. Pages
 * already carry checksums, so taking an image computes only the header's. Loading verifies the invariants: each key
 * appears once and in the right bucket, and each large page is referenced once.
 */

/* u32 magic, u32 format, u32 buckets, u32 large pages, u64 records, u64 newest version, u64 header checksum */
enum { HEADER = 40, HEADER_SUMMED = 32, MAGIC = 0x4c42544b /* "KTBL" */, FORMAT = 1 };

struct kw_pages_table_image {
    unsigned char header[HEADER];
    struct kw_pages_image buckets, large;
};

struct kw_pages_table_image *kw_pages_table_freeze(struct kw_pages_table *table) {
    struct kw_pages_table_image *image = kw_malloc(sizeof(*image));
    KW_ASSERT(table->buckets.count <= UINT32_MAX);
    kw_put32(image->header, MAGIC);
    kw_put32(image->header + 4, FORMAT);
    kw_put32(image->header + 8, (uint32_t)table->buckets.count);
    kw_put32(image->header + 12, (uint32_t)table->large.count);
    kw_put64(image->header + 16, table->count);
    kw_put64(image->header + 24, table->newest);
    kw_put64(image->header + HEADER_SUMMED, kw_pages_hash(image->header, HEADER_SUMMED, MAGIC));

    kw_pages_freeze(&table->buckets, &image->buckets);
    kw_pages_freeze(&table->large, &image->large);
    return image;
}

size_t kw_pages_table_image_count(const struct kw_pages_table_image *image) {
    return 1 + image->buckets.count + image->large.count;
}

void kw_pages_table_image_pieces(const struct kw_pages_table_image *image, struct kw_image_piece *pieces) {
    pieces[0] = (struct kw_image_piece){image->header, HEADER};
    kw_pages_image_pieces(&image->buckets, pieces + 1);
    kw_pages_image_pieces(&image->large, pieces + 1 + image->buckets.count);
}

void kw_pages_table_image_free(struct kw_pages_table_image *image) {
    kw_pages_image_deinit(&image->buckets);
    kw_pages_image_deinit(&image->large);
    kw_free(image);
}

/* ---- loading ---- */

struct loader {
    struct kw_pages_table *table;
    unsigned char *referenced; /* owned; one flag per large page */
    size_t references;
    size_t items;
    struct kw_pages_table_item *records; /* owned; room for those of any one bucket */
    const char *error;                   /* the reason for a failure */
};

static bool reject(struct loader *l, const char *error) {
    l->error = error;
    return false;
}

/* Validates an item of `bucket`, and returns its record. */
static bool check_item(struct loader *l, size_t bucket, const struct item *item, struct kw_pages_table_item *record) {
    *record = item->plain;
    if (item->large) {
        size_t len;
        if (item->number >= l->table->large.count) return reject(l, "reference to a missing page");
        if (l->referenced[item->number]) return reject(l, "duplicate reference to a page");
        l->referenced[item->number] = 1;
        l->references++;
        const unsigned char *page = kw_pages_read(&l->table->large, item->number, &len);
        if (!item_read_large(record, page, len)) return reject(l, "large record with inconsistent lengths");
        if (ITEM_HEADER + record->key_len + record->value_len <= ITEM_SMALL_MAX) {
            return reject(l, "small record on a large-record page");
        }
    }
    uint64_t hash = key_hash(record->key, record->key_len);
    if (item->large && hash != item->hash) return reject(l, "reference to another key's page");
    if (bucket_of(l->table, hash) != bucket) return reject(l, "record in the wrong bucket");
    if (record->version > l->table->newest) return reject(l, "record version is ahead of the table");
    return true;
}

int kw_pages_table_compare_items(const void *a, const void *b) {
    const struct kw_pages_table_item *one = a, *other = b;
    return kw_bytes_compare(one->key, one->key_len, other->key, other->key_len);
}

static bool check_bucket(struct loader *l, size_t bucket) {
    struct item item;
    size_t len, count = 0;
    const unsigned char *page = kw_pages_read(&l->table->buckets, bucket, &len);
    for (size_t at = 0; at < len; at += item.size) {
        if (!item_read(&item, page + at, len - at)) return reject(l, "page with inconsistent record lengths");
        if (!check_item(l, bucket, &item, &l->records[count++])) return false;
    }
    qsort(l->records, count, sizeof(*l->records), kw_pages_table_compare_items);
    for (size_t i = 1; i < count; i++) {
        if (kw_pages_table_compare_items(&l->records[i - 1], &l->records[i]) == 0) return reject(l, "duplicate key");
    }
    l->items += count;
    l->table->bytes += len;
    return true;
}

static int check_records(struct loader *l) {
    size_t len, longest = 0;
    for (size_t i = 0; i < l->table->buckets.count; i++) {
        kw_pages_read(&l->table->buckets, i, &len);
        if (len > longest) longest = len;
    }
    l->records = kw_calloc_try(longest / ITEM_HEADER + 1, sizeof(*l->records));
    l->referenced = kw_calloc_try(l->table->large.count, 1);
    if (!l->records || !l->referenced) return KW_ENOMEM;
    for (size_t i = 0; i < l->table->buckets.count; i++) {
        if (!check_bucket(l, i)) return KW_EPROTOCOL;
    }
    l->error = "unreferenced page";
    if (l->references != l->table->large.count) return KW_EPROTOCOL;
    l->error = "record count does not match the header";
    return l->items == l->table->count ? 0 : KW_EPROTOCOL;
}

/* Loads the header and pages. The records are validated afterward. */
static int load_pages(struct loader *l, const unsigned char *bytes, size_t len, size_t *used) {
    struct kw_pages_table *table = l->table;
    l->error = "truncated header";
    if (len < HEADER) return KW_EPROTOCOL;
    l->error = "corrupt header";
    if (kw_get32(bytes) != MAGIC || kw_get64(bytes + HEADER_SUMMED) != kw_pages_hash(bytes, HEADER_SUMMED, MAGIC)) {
        return KW_EPROTOCOL;
    }
    l->error = "table has a newer format";
    if (kw_get32(bytes + 4) != FORMAT) return KW_EUNKNOWN;
    size_t buckets = kw_get32(bytes + 8), large = kw_get32(bytes + 12);
    table->newest = kw_get64(bytes + 24);
    table->count = (size_t)kw_get64(bytes + 16);
    l->error = "corrupt or truncated page";
    if (buckets == 0 || buckets + large > (len - HEADER) / KW_PAGE_HEADER) return KW_EPROTOCOL;

    struct kw_reader reader = kw_reader_of(bytes + HEADER, len - HEADER);
    int rc = kw_pages_load(&table->buckets, buckets, &reader);
    if (rc == 0) rc = kw_pages_load(&table->large, large, &reader);
    *used = len - kw_reader_left(&reader);
    table->mask = mask_for(buckets);
    return rc;
}

int kw_pages_table_load(struct kw_pages_table **out, const void *bytes, size_t len, size_t *used, char *why,
                        size_t why_size) {
    struct loader l = {.error = ""};
    l.table = kw_calloc_try(1, sizeof(*l.table));
    int rc = l.table ? load_pages(&l, bytes, len, used) : KW_ENOMEM;
    if (rc == 0) rc = check_records(&l);
    kw_free(l.referenced);
    kw_free(l.records);
    if (rc != 0) {
        kw_pages_table_free(l.table);
        return kw_error_explain(rc, why, why_size, "%s", rc == KW_ENOMEM ? kw_error_text(rc) : l.error);
    }
    *out = l.table;
    return 0;
}
