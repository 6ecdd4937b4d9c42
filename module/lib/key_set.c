/*
 * Linear hashing (Litwin, 1980): the table grows and shrinks by one bucket at a time. A bucket is one array, so a
 * member needs no link. The cursor counts with reversed bits, like that of the server's SCAN.
 */
#include "module/lib/key_set.h"

#include "module/lib/assert.h"
#include "module/server/api.h"

enum { SPLIT_LOAD = 8, MERGE_LOAD = 4 }; /* members per bucket */
enum { BUCKETS_FREED_AT_ONCE = 1024, BUCKETS_FREED_PER_TICK = 20000 };

struct name {
    size_t len;
    char data[];
};

/* A member is its hash. In a set with names, its name follows. */
union word {
    uint64_t hash;
    struct name *name;
};

/* An empty bucket is NULL. */
struct kw_key_bucket {
    size_t count; /* of words */
    union word words[];
};

static struct garbage {
    struct garbage *next;
    struct kw_key_set set;
} * garbage;

static size_t words_per_member(const struct kw_key_set *set) {
    return set->has_names ? 2 : 1;
}

static size_t word_count(const struct kw_key_bucket *bucket) {
    return bucket ? bucket->count : 0;
}

static struct kw_text name_of(const union word *member) {
    return (struct kw_text){member[1].name->data, member[1].name->len};
}

static size_t highest_bit(size_t number) {
    return (size_t)1 << (63 - __builtin_clzll(number));
}

/* A bucket that has yet to be split uses one bit less of the hash. */
static size_t mask_for(const struct kw_key_set *set, uint64_t hash) {
    size_t mask = highest_bit(2 * set->bucket_count - 1) - 1;
    size_t upper_half = (hash & mask) | (mask + 1) / 2;
    return upper_half < set->bucket_count ? mask : mask / 2;
}

static struct kw_key_bucket **bucket_for(const struct kw_key_set *set, uint64_t hash) {
    return &set->buckets[hash & mask_for(set, hash)];
}

/* Rounding saves most calls of the allocator. */
static size_t bucket_bytes(size_t count) {
    enum { STEP = 32 };
    return (sizeof(struct kw_key_bucket) + count * sizeof(union word) + STEP - 1) / STEP * STEP;
}

static void resize_bucket(struct kw_key_bucket **bucket, size_t count) {
    if (count == 0) {
        rm.Free(*bucket);
        *bucket = NULL;
        return;
    }
    if (!*bucket || bucket_bytes(count) != bucket_bytes((*bucket)->count))
        *bucket = rm.Realloc(*bucket, bucket_bytes(count));
    (*bucket)->count = count;
}

static void append(struct kw_key_bucket **bucket, const union word *words, size_t count) {
    size_t end = word_count(*bucket);
    resize_bucket(bucket, end + count);
    memcpy((*bucket)->words + end, words, count * sizeof(*words));
}

/* Moves the members of a bucket to where they belong after the number of buckets has changed. */
static void redistribute(struct kw_key_set *set, struct kw_key_bucket **source) {
    size_t step = words_per_member(set), kept = 0;
    for (size_t i = 0; i < word_count(*source); i += step) {
        union word *member = (*source)->words + i;
        struct kw_key_bucket **home = bucket_for(set, member->hash);
        if (home == source) {
            memmove((*source)->words + kept, member, step * sizeof(*member));
            kept += step;
        } else {
            append(home, member, step);
        }
    }
    resize_bucket(source, kept);
}

static bool is_power_of_two(size_t number) {
    return (number & (number - 1)) == 0;
}

static void add_bucket(struct kw_key_set *set) {
    size_t added = set->bucket_count++;
    if (is_power_of_two(added))
        set->buckets = rm.Realloc(set->buckets, (added ? 2 * added : 1) * sizeof(struct kw_key_bucket *));
    set->buckets[added] = NULL;
    if (added) redistribute(set, &set->buckets[added ^ highest_bit(added)]);
}

static void remove_bucket(struct kw_key_set *set) {
    size_t left = --set->bucket_count;
    redistribute(set, &set->buckets[left]);
    if (is_power_of_two(left)) set->buckets = rm.Realloc(set->buckets, left * sizeof(struct kw_key_bucket *));
}

static inline union word *find(const struct kw_key_set *set, struct kw_key_bucket *bucket, struct kw_text name,
                               uint64_t hash) {
    for (size_t i = 0; i < word_count(bucket); i += words_per_member(set)) {
        union word *member = bucket->words + i;
        if (member->hash == hash && (!set->has_names || kw_text_equals(name_of(member), name))) return member;
    }
    return NULL;
}

bool kw_key_set_add(struct kw_key_set *set, struct kw_text name, uint64_t hash) {
    if (set->count >= SPLIT_LOAD * set->bucket_count) add_bucket(set);
    struct kw_key_bucket **bucket = bucket_for(set, hash);
    if (find(set, *bucket, name, hash)) return false;

    union word member[2] = {{.hash = hash}};
    if (set->has_names) {
        member[1].name = rm.Alloc(sizeof(struct name) + name.len);
        member[1].name->len = name.len;
        memcpy(member[1].name->data, name.data, name.len);
    }
    append(bucket, member, words_per_member(set));
    set->count++;
    return true;
}

bool kw_key_set_remove(struct kw_key_set *set, struct kw_text name, uint64_t hash) {
    if (set->count == 0) return false;
    struct kw_key_bucket **bucket = bucket_for(set, hash);
    union word *member = find(set, *bucket, name, hash);
    if (!member) return false;

    size_t step = words_per_member(set), left = (*bucket)->count - step;
    if (set->has_names) rm.Free(member[1].name);
    memmove(member, (*bucket)->words + left, step * sizeof(*member));
    resize_bucket(bucket, left);
    set->count--;
    if (set->bucket_count > 1 && set->count < MERGE_LOAD * set->bucket_count) remove_bucket(set);
    return true;
}

/* ---- Freeing */

/* Returns true if nothing is left of the set. */
static bool free_buckets(struct kw_key_set *set, size_t limit) {
    for (; set->bucket_count > 0 && limit > 0; limit--) {
        struct kw_key_bucket *bucket = set->buckets[--set->bucket_count];
        for (size_t i = 1; set->has_names && i < word_count(bucket); i += 2) rm.Free(bucket->words[i].name);
        rm.Free(bucket);
    }
    if (set->bucket_count == 0) rm.Free(set->buckets);
    return set->bucket_count == 0;
}

void kw_key_set_clear(struct kw_key_set *set) {
    if (set->buckets && !free_buckets(set, BUCKETS_FREED_AT_ONCE)) {
        struct garbage *rest = rm.Alloc(sizeof(*rest));
        *rest = (struct garbage){garbage, *set};
        garbage = rest;
    }
    *set = (struct kw_key_set){.has_names = set->has_names};
}

void kw_key_set_collect_garbage(void) {
    for (size_t budget = BUCKETS_FREED_PER_TICK; garbage;) {
        struct garbage *first = garbage;
        size_t size = first->set.bucket_count;
        if (!free_buckets(&first->set, budget)) return;
        budget -= size;
        garbage = first->next;
        rm.Free(first);
    }
}

/* ---- Reading */

static uint32_t reverse_bits(uint32_t bits) {
    bits = (bits & 0x55555555) << 1 | (bits >> 1 & 0x55555555);
    bits = (bits & 0x33333333) << 2 | (bits >> 2 & 0x33333333);
    bits = (bits & 0x0f0f0f0f) << 4 | (bits >> 4 & 0x0f0f0f0f);
    return __builtin_bswap32(bits);
}

uint32_t kw_key_set_scan(const struct kw_key_set *set, uint32_t cursor, kw_key_set_visit_fn *visit, void *data) {
    KW_MODULE_ASSERT(set->has_names || set->count == 0);
    if (set->count == 0) return 0;
    const struct kw_key_bucket *bucket = *bucket_for(set, cursor);
    for (size_t i = 0; i < word_count(bucket); i += 2) {
        bool is_due = reverse_bits((uint32_t)bucket->words[i].hash) >= reverse_bits(cursor);
        if (is_due) visit(name_of(bucket->words + i), data);
    }
    return reverse_bits(reverse_bits(cursor | ~(uint32_t)mask_for(set, cursor)) + 1);
}

struct kw_text kw_key_set_pick(const struct kw_key_set *set, uint64_t random) {
    KW_MODULE_ASSERT(set->has_names && set->count > 0);
    size_t at = (uint32_t)random % set->bucket_count;
    while (!set->buckets[at]) at = (at + 1) % set->bucket_count;
    const struct kw_key_bucket *bucket = set->buckets[at];
    return name_of(bucket->words + 2 * ((random >> 32) % (bucket->count / 2)));
}
