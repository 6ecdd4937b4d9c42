/* The private definition of a table, shared by table.c and table_image.c. */
#ifndef KW_RAFT_STATE_TABLE_INTERNAL_H
#define KW_RAFT_STATE_TABLE_INTERNAL_H

#include "raft/state/pages.h"
#include "raft/state/table.h"

enum {
    KW_ITEM_HEADER = 12,      /* u16 key length, u16 value length, u64 version; key and value follow */
    KW_ITEM_SMALL_MAX = 1024, /* largest item stored in a bucket page, in bytes */
    KW_ITEM_LARGE = 0xffff,   /* value length that marks a reference: u16 0, this, u64 hash, u32 large page number */
    KW_ITEM_LARGE_SIZE = 16,
    KW_LARGE_HEADER = 16, /* u64 version, u32 key length, u32 value length; key and value follow */
    KW_KEY_MAX = 64 * 1024,
    KW_VALUE_MAX = 16 * 1024 * 1024,
};

struct kw_ptable {
    struct kw_pages buckets; /* one page each */
    struct kw_pages large;   /* one page per record, unordered */
    size_t count;            /* records */
    uint64_t newest;         /* highest version ever stored */
    uint64_t bytes;          /* total content of the bucket pages */
    uint64_t mask;           /* smallest 2^k - 1 that covers all buckets */
};

/* One item of a bucket page. */
struct kw_item {
    size_t size;                 /* on the page */
    bool large;                  /* a reference to a large page */
    uint64_t hash;               /* of the key, if large */
    uint32_t number;             /* page number, if large */
    struct kw_ptable_item plain; /* the record, if not large */
};

/* Parses the item at `at`. Returns false if it is malformed or extends past `len` bytes. */
bool kw_item_read(struct kw_item *item, const unsigned char *at, size_t len);
/* Parses a large page. Returns false if its lengths are inconsistent. */
bool kw_item_read_large(struct kw_ptable_item *item, const unsigned char *at, size_t len);

uint64_t kw_ptable_hash(const void *key, size_t len);
/* Returns the bucket for a hash. */
size_t kw_ptable_bucket(const struct kw_ptable *table, uint64_t hash);
/* Returns the mask for a bucket count. */
uint64_t kw_ptable_mask(size_t buckets);

#endif
