/*
 * Linear hashing: buckets are split one at a time as the table grows and merged as it shrinks, so no operation touches
 * more than a few pages. The bucket count depends on the stored bytes. Items are packed in insertion order. A large
 * record has its own page, which a small item references by number. When a large page is removed, the last one takes
 * its number.
 *
 * No operation fails. Each updates the checksums of the pages that it changed, so an image can be taken at any time.
 */
#include "raft/state/table.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"
#include "raft/state/table_internal.h"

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
    struct kw_item item;          /* when found */
    struct kw_ptable_item record; /* when found */
};

/* ---- items ---- */

bool kw_item_read(struct kw_item *item, const unsigned char *at, size_t len) {
    if (len < KW_ITEM_HEADER) return false;
    size_t key_len = kw_get16(at), value_len = kw_get16(at + 2);
    uint64_t number = kw_get64(at + 4);
    if (value_len == KW_ITEM_LARGE) {
        if (key_len != 0 || len < KW_ITEM_LARGE_SIZE) return false;
        *item = (struct kw_item){
            .size = KW_ITEM_LARGE_SIZE, .large = true, .hash = number, .number = kw_get32(at + KW_ITEM_HEADER)};
        return true;
    }
    *item = (struct kw_item){
        .size = KW_ITEM_HEADER + key_len + value_len,
        .plain = {at + KW_ITEM_HEADER, key_len, at + KW_ITEM_HEADER + key_len, value_len, number},
    };
    return item->size <= len && item->size <= KW_ITEM_SMALL_MAX;
}

bool kw_item_read_large(struct kw_ptable_item *item, const unsigned char *at, size_t len) {
    if (len < KW_LARGE_HEADER) return false;
    size_t key_len = kw_get32(at + 8), value_len = kw_get32(at + 12);
    *item =
        (struct kw_ptable_item){at + KW_LARGE_HEADER, key_len, at + KW_LARGE_HEADER + key_len, value_len, kw_get64(at)};
    return key_len <= KW_KEY_MAX && value_len <= KW_VALUE_MAX && len == KW_LARGE_HEADER + key_len + value_len;
}

static void copy(unsigned char *to, const void *from, size_t len) {
    if (len > 0) memcpy(to, from, len);
}

static void write_small(unsigned char *at, const struct kw_ptable_item *item) {
    kw_put16(at, (uint16_t)item->key_len);
    kw_put16(at + 2, (uint16_t)item->value_len);
    kw_put64(at + 4, item->version);
    copy(at + KW_ITEM_HEADER, item->key, item->key_len);
    copy(at + KW_ITEM_HEADER + item->key_len, item->value, item->value_len);
}

static void write_large(unsigned char *at, const struct kw_ptable_item *item) {
    kw_put64(at, item->version);
    kw_put32(at + 8, (uint32_t)item->key_len);
    kw_put32(at + 12, (uint32_t)item->value_len);
    copy(at + KW_LARGE_HEADER, item->key, item->key_len);
    copy(at + KW_LARGE_HEADER + item->key_len, item->value, item->value_len);
}

static void write_reference(unsigned char *at, uint64_t hash, uint32_t number) {
    kw_put16(at, 0);
    kw_put16(at + 2, KW_ITEM_LARGE);
    kw_put64(at + 4, hash);
    kw_put32(at + KW_ITEM_HEADER, number);
}

/* ---- buckets ---- */

uint64_t kw_ptable_hash(const void *key, size_t len) {
    return kw_hash64(key, len, HASH_SEED);
}

size_t kw_ptable_bucket(const struct kw_ptable *table, uint64_t hash) {
    uint64_t bucket = hash & table->mask;
    return (size_t)(bucket < table->buckets.count ? bucket : hash & (table->mask >> 1));
}

uint64_t kw_ptable_mask(size_t buckets) {
    uint64_t mask = 0;
    while (mask + 1 < buckets) mask = mask * 2 + 1;
    return mask;
}

/* Returns the record for an item of a valid page. */
static struct kw_ptable_item item_record(const struct kw_ptable *table, const struct kw_item *item) {
    if (!item->large) return item->plain;
    struct kw_ptable_item record;
    size_t len;
    const unsigned char *page = kw_pages_read(&table->large, item->number, &len);
    bool ok = kw_item_read_large(&record, page, len);
    KW_ASSERT(ok);
    return record;
}

static uint64_t item_hash(const struct kw_item *item) {
    return item->large ? item->hash : kw_ptable_hash(item->plain.key, item->plain.key_len);
}

static bool item_is(const struct kw_ptable *table, const struct kw_item *item, const struct position *pos,
                    const void *key, size_t key_len, struct kw_ptable_item *record) {
    if (item->large ? item->hash != pos->hash : item->plain.key_len != key_len) return false;
    *record = item_record(table, item);
    return record->key_len == key_len && (key_len == 0 || memcmp(record->key, key, key_len) == 0);
}

static void find(const struct kw_ptable *table, const void *key, size_t key_len, struct position *pos) {
    pos->found = false;
    pos->hash = kw_ptable_hash(key, key_len);
    pos->bucket = kw_ptable_bucket(table, pos->hash);
    size_t len;
    const unsigned char *page = kw_pages_read(&table->buckets, pos->bucket, &len);
    for (pos->at = 0; pos->at < len; pos->at += pos->item.size) {
        bool ok = kw_item_read(&pos->item, page + pos->at, len - pos->at);
        KW_ASSERT(ok);
        pos->found = item_is(table, &pos->item, pos, key, key_len, &pos->record);
        if (pos->found) return;
    }
}

/* Splits the next bucket. Items keep their order. */
static void split(struct kw_ptable *table) {
    size_t fresh = table->buckets.count, len;
    table->mask = kw_ptable_mask(fresh + 1);
    size_t from = fresh & (size_t)(table->mask >> 1);
    const unsigned char *page = kw_pages_read(&table->buckets, from, &len);
    unsigned char *kept = kw_malloc(len), *moved = kw_malloc(len);
    size_t kept_len = 0, moved_len = 0;
    struct kw_item item;
    for (size_t at = 0; at < len && kw_item_read(&item, page + at, len - at); at += item.size) {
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
static void merge(struct kw_ptable *table) {
    size_t last = table->buckets.count - 1, to = last & (size_t)(table->mask >> 1), len, to_len;
    kw_pages_read(&table->buckets, to, &to_len);
    kw_pages_read(&table->buckets, last, &len);
    unsigned char *gap = kw_pages_edit(&table->buckets, to, to_len, 0, len);
    copy(gap, kw_pages_read(&table->buckets, last, &len), len);
    kw_pages_seal(&table->buckets, to);
    kw_pages_drop(&table->buckets, last);
    table->mask = kw_ptable_mask(last);
}

static void balance(struct kw_ptable *table) {
    for (int step = 0; step < STEPS_MAX && table->bytes > table->buckets.count * FULL; step++) split(table);
    for (int step = 0; step < STEPS_MAX && table->buckets.count > 1 && table->bytes < table->buckets.count * SPARSE;
         step++) {
        merge(table);
    }
}

/* Resizes the item at `pos` to `size` bytes, or appends one if none was found. The caller fills and seals it. */
static unsigned char *replace(struct kw_ptable *table, const struct position *pos, size_t size) {
    size_t old = pos->found ? pos->item.size : 0;
    table->bytes += size - old;
    return kw_pages_edit(&table->buckets, pos->bucket, pos->at, old, size);
}

/* ---- large records ---- */

/* Repoints the reference to large page `number` at page `new_number`. */
static void renumber(struct kw_ptable *table, uint32_t number, uint32_t new_number) {
    struct kw_ptable_item record = item_record(table, &(struct kw_item){.large = true, .number = number});
    struct position pos;
    find(table, record.key, record.key_len, &pos);
    KW_ASSERT(pos.found && pos.item.large && pos.item.number == number);
    write_reference(replace(table, &pos, KW_ITEM_LARGE_SIZE), pos.hash, new_number);
    kw_pages_seal(&table->buckets, pos.bucket);
}

/* Removes a large page. The caller replaces the item that refers to it. */
static void drop_large(struct kw_ptable *table, uint32_t number) {
    uint32_t last = (uint32_t)(table->large.count - 1);
    if (number != last) renumber(table, last, number);
    kw_pages_drop(&table->large, number);
}

static void put_large(struct kw_ptable *table, const struct position *pos, const struct kw_ptable_item *item) {
    size_t size = KW_LARGE_HEADER + item->key_len + item->value_len, old;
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
    write_reference(replace(table, pos, KW_ITEM_LARGE_SIZE), pos->hash, (uint32_t)number);
    kw_pages_seal(&table->buckets, pos->bucket);
}

/* ---- public API ---- */

struct kw_ptable *kw_ptable_new(void) {
    struct kw_ptable *table = kw_calloc(1, sizeof(*table));
    kw_pages_push(&table->buckets, 0);
    kw_pages_seal(&table->buckets, 0);
    return table;
}

void kw_ptable_free(struct kw_ptable *table) {
    if (!table) return;
    kw_pages_deinit(&table->buckets);
    kw_pages_deinit(&table->large);
    kw_free(table);
}

size_t kw_ptable_count(const struct kw_ptable *table) {
    return table->count;
}

size_t kw_ptable_bytes(const struct kw_ptable *table) {
    return sizeof(*table) + table->buckets.heap_bytes + table->large.heap_bytes;
}

uint64_t kw_ptable_newest(const struct kw_ptable *table) {
    return table->newest;
}

bool kw_ptable_get(const struct kw_ptable *table, const void *key, size_t key_len, struct kw_ptable_item *out) {
    struct position pos;
    find(table, key, key_len, &pos);
    if (pos.found) *out = pos.record;
    return pos.found;
}

bool kw_ptable_put(struct kw_ptable *table, const void *key, size_t key_len, const void *value, size_t value_len,
                   uint64_t version) {
    KW_ASSERT(key_len <= KW_KEY_MAX && value_len <= KW_VALUE_MAX);
    const struct kw_ptable_item item = {key, key_len, value, value_len, version};
    size_t size = KW_ITEM_HEADER + key_len + value_len;
    struct position pos;

    find(table, key, key_len, &pos);
    if (size > KW_ITEM_SMALL_MAX) {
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

bool kw_ptable_delete(struct kw_ptable *table, const void *key, size_t key_len) {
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
bool kw_ptable_next(const struct kw_ptable *table, uint64_t *cursor, struct kw_ptable_item *out) {
    uint64_t nth = *cursor & ((UINT64_C(1) << CURSOR_NTH) - 1);
    for (uint64_t bucket = *cursor >> CURSOR_NTH; bucket < table->buckets.count; bucket++, nth = 0) {
        size_t len, at = 0;
        const unsigned char *page = kw_pages_read(&table->buckets, (size_t)bucket, &len);
        struct kw_item item;
        for (uint64_t i = 0; at < len && kw_item_read(&item, page + at, len - at); at += item.size, i++) {
            if (i < nth) continue;
            *out = item_record(table, &item);
            *cursor = (bucket << CURSOR_NTH) + nth + 1;
            return true;
        }
    }
    return false;
}
