/*
 * A set-associative table of script statistics. A digest needs little hashing, because its digits are already random. A
 * script's source is recognized by a hash of all its bytes, as in scripts.c.
 */
#include "lua/registry/stats.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/hash.h"
#include "lua/registry/scripts.h"

enum { SETS = 256, WAYS = 4, ROWS = SETS * WAYS, TEXTS = 256, FIRST_US = 8, STEPS = 4 };

struct text {
    uint64_t hash;
    uint32_t ref;
};

struct kw_script_stat_table {
    struct kw_script_stat rows[ROWS];
    struct text texts[TEXTS];
};

struct kw_script_stat_table *kw_script_stat_table_new(void) {
    return kw_calloc(1, sizeof(struct kw_script_stat_table));
}

void kw_script_stat_table_free(struct kw_script_stat_table *table) {
    kw_free(table);
}

/* ---- finding a row */

/* Evicts the set's least recently used row and assigns it to `key`. */
static struct kw_script_stat *evict(struct kw_script_stat *set, uint64_t key) {
    struct kw_script_stat *oldest = set;
    for (unsigned i = 1; i < WAYS; i++) {
        if (set[i].last_us < oldest->last_us) oldest = &set[i];
    }
    uint16_t version = (uint16_t)(oldest->version + 1);
    *oldest = (struct kw_script_stat){.key = key, .version = version ? version : 1};
    return oldest;
}

/* Finds or adds a row. Sets `*fresh` if the row is new and has no name yet. */
static struct kw_script_stat *find(struct kw_script_stat_table *table, uint64_t key, uint64_t now_us, bool *fresh) {
    struct kw_script_stat *set = &table->rows[(key >> 32) % SETS * WAYS];
    struct kw_script_stat *stat = NULL;
    for (unsigned i = 0; i < WAYS && !stat; i++) {
        if (set[i].key == key) stat = &set[i];
    }
    *fresh = !stat;
    if (KW_UNLIKELY(!stat)) stat = evict(set, key);
    stat->last_us = now_us;
    return stat;
}

struct kw_script_stat *kw_script_stat_of_digest(struct kw_script_stat_table *table, const char *sha1, size_t len,
                                                uint64_t now_us) {
    bool fresh;
    if (len != KW_SHA1_HEX) return NULL;
    struct kw_script_stat *stat = find(table, kw_sha1_hash(sha1) | 1, now_us, &fresh);
    if (KW_UNLIKELY(fresh)) kw_sha1_to_lower(sha1, stat->name);
    return stat;
}

struct kw_script_stat *kw_script_stat_of_function(struct kw_script_stat_table *table, const struct kw_arg *name,
                                                  uint64_t now_us) {
    bool fresh;
    size_t len = name->len < KW_SCRIPT_NAME_SIZE ? name->len : KW_SCRIPT_NAME_SIZE - 1;
    struct kw_script_stat *stat = find(table, (kw_hash(name->data, name->len) & ~UINT64_C(1)) | 2, now_us, &fresh);
    if (!fresh) return stat;
    stat->function = true;
    memcpy(stat->name, name->data, len);
    return stat;
}

struct kw_script_stat *kw_script_stat_of_text(struct kw_script_stat_table *table, const struct kw_arg *text,
                                              uint64_t now_us) {
    uint64_t hash = kw_hash(text->data, text->len);
    const struct text *row = &table->texts[hash % TEXTS];
    struct kw_script_stat *stat = row->hash == hash ? kw_script_stat_deref(table, row->ref) : NULL;
    if (stat) stat->last_us = now_us;
    return stat;
}

void kw_script_stat_set_text(struct kw_script_stat_table *table, const struct kw_arg *text,
                             const struct kw_script_stat *stat) {
    uint64_t hash = kw_hash(text->data, text->len);
    table->texts[hash % TEXTS] = (struct text){hash, kw_script_stat_ref(table, stat)};
}

uint32_t kw_script_stat_ref(const struct kw_script_stat_table *table, const struct kw_script_stat *stat) {
    return (uint32_t)stat->version << 16 | (uint32_t)(stat - table->rows);
}

struct kw_script_stat *kw_script_stat_deref(struct kw_script_stat_table *table, uint32_t ref) {
    if (!ref) return NULL;
    struct kw_script_stat *stat = &table->rows[(ref & 0xffff) % ROWS];
    return stat->version == ref >> 16 ? stat : NULL;
}

/* ---- counting */

static unsigned bucket_of(uint64_t us) {
    if (us < FIRST_US) return 0;
    unsigned power = 63U - (unsigned)__builtin_clzll(us);
    unsigned bucket = (power - 3) * STEPS + (unsigned)(us >> (power - 2) & 3) + 1;
    return bucket < KW_SCRIPT_BUCKETS ? bucket : KW_SCRIPT_BUCKETS - 1;
}

/* Returns the longest duration that falls into this bucket. */
static uint64_t bucket_max_us(unsigned bucket) {
    if (bucket == 0) return FIRST_US - 1;
    unsigned power = (bucket - 1) / STEPS + 3, step = (bucket - 1) % STEPS;
    return (UINT64_C(1) << power) + ((uint64_t)(step + 1) << (power - 2)) - 1;
}

void kw_script_stat_record(struct kw_script_stat *stat, uint64_t us, bool failed) {
    stat->calls++;
    stat->errors += failed;
    stat->total_us += us;
    if (us > stat->max_us) stat->max_us = us;
    stat->buckets[bucket_of(us)]++;
}

void kw_script_stat_add(struct kw_script_stat *sum, const struct kw_script_stat *from) {
    sum->calls += from->calls;
    sum->errors += from->errors;
    sum->slow += from->slow;
    sum->total_us += from->total_us;
    if (from->max_us > sum->max_us) sum->max_us = from->max_us;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS; i++) sum->buckets[i] += from->buckets[i];
}

uint64_t kw_script_stat_quantile(const struct kw_script_stat *stat, double quantile) {
    double cumulative = 0, wanted = quantile * (double)stat->calls;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS - 1; i++) {
        cumulative += stat->buckets[i];
        if (stat->buckets[i] && cumulative >= wanted)
            return bucket_max_us(i) < stat->max_us ? bucket_max_us(i) : stat->max_us;
    }
    return stat->max_us;
}

/* ---- all rows */

struct kw_script_stat *kw_script_stat_table_next(struct kw_script_stat_table *table, size_t *at) {
    while (*at < ROWS) {
        struct kw_script_stat *stat = &table->rows[(*at)++];
        if (stat->key) return stat;
    }
    return NULL;
}

void kw_script_stat_table_reset(struct kw_script_stat_table *table) {
    size_t at = 0;
    for (struct kw_script_stat *stat; (stat = kw_script_stat_table_next(table, &at));) {
        stat->calls = stat->errors = stat->slow = stat->total_us = stat->max_us = stat->shards = stat->reported = 0;
        memset(stat->buckets, 0, sizeof(stat->buckets));
    }
}
