/*
 * See registry/stats.h. The table has WAYS places for each hash. A digest is hashed as it stands, since its digits are
 * random. A text is recognised by a hash of all its bytes, as in scripts.c.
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

struct kw_script_uses {
    struct kw_script_use rows[ROWS];
    struct text texts[TEXTS];
};

struct kw_script_uses *kw_script_uses_new(void) {
    return kw_calloc(1, sizeof(struct kw_script_uses));
}

void kw_script_uses_free(struct kw_script_uses *uses) {
    kw_free(uses);
}

/* ---- finding a row */

/* The least recently used row of the set becomes that of another script. */
static struct kw_script_use *take(struct kw_script_use *set, uint64_t key) {
    struct kw_script_use *oldest = set;
    for (unsigned i = 1; i < WAYS; i++) {
        if (set[i].last_us < oldest->last_us) oldest = &set[i];
    }
    uint16_t age = (uint16_t)(oldest->age + 1);
    *oldest = (struct kw_script_use){.key = key, .age = age ? age : 1};
    return oldest;
}

/* `*fresh`: the row has no name yet. */
static struct kw_script_use *find(struct kw_script_uses *uses, uint64_t key, uint64_t now_us, bool *fresh) {
    struct kw_script_use *set = &uses->rows[(key >> 32) % SETS * WAYS];
    struct kw_script_use *use = NULL;
    for (unsigned i = 0; i < WAYS && !use; i++) {
        if (set[i].key == key) use = &set[i];
    }
    *fresh = !use;
    if (KW_UNLIKELY(!use)) use = take(set, key);
    use->last_us = now_us;
    return use;
}

struct kw_script_use *kw_script_use_of_digest(struct kw_script_uses *uses, const char *sha1, size_t len,
                                              uint64_t now_us) {
    bool fresh;
    if (len != KW_SHA1_HEX) return NULL;
    struct kw_script_use *use = find(uses, kw_sha1_hash(sha1) | 1, now_us, &fresh);
    if (KW_UNLIKELY(fresh)) kw_sha1_to_lower(sha1, use->name);
    return use;
}

struct kw_script_use *kw_script_use_of_function(struct kw_script_uses *uses, const struct kw_arg *name,
                                                uint64_t now_us) {
    bool fresh;
    size_t len = name->len < KW_SCRIPT_NAME ? name->len : KW_SCRIPT_NAME - 1;
    struct kw_script_use *use = find(uses, (kw_hash(name->data, name->len) & ~UINT64_C(1)) | 2, now_us, &fresh);
    if (!fresh) return use;
    use->function = true;
    memcpy(use->name, name->data, len);
    return use;
}

struct kw_script_use *kw_script_use_of_text(struct kw_script_uses *uses, const struct kw_arg *text, uint64_t now_us) {
    uint64_t hash = kw_hash(text->data, text->len);
    const struct text *row = &uses->texts[hash % TEXTS];
    struct kw_script_use *use = row->hash == hash ? kw_script_use_at(uses, row->ref) : NULL;
    if (use) use->last_us = now_us;
    return use;
}

void kw_script_use_set_text(struct kw_script_uses *uses, const struct kw_arg *text, const struct kw_script_use *use) {
    uint64_t hash = kw_hash(text->data, text->len);
    uses->texts[hash % TEXTS] = (struct text){hash, kw_script_use_ref(uses, use)};
}

uint32_t kw_script_use_ref(const struct kw_script_uses *uses, const struct kw_script_use *use) {
    return (uint32_t)use->age << 16 | (uint32_t)(use - uses->rows);
}

struct kw_script_use *kw_script_use_at(struct kw_script_uses *uses, uint32_t ref) {
    if (!ref) return NULL;
    struct kw_script_use *use = &uses->rows[(ref & 0xffff) % ROWS];
    return use->age == ref >> 16 ? use : NULL;
}

/* ---- counting */

static unsigned place_of(uint64_t us) {
    if (us < FIRST_US) return 0;
    unsigned power = 63U - (unsigned)__builtin_clzll(us);
    unsigned place = (power - 3) * STEPS + (unsigned)(us >> (power - 2) & 3) + 1;
    return place < KW_SCRIPT_TIMES ? place : KW_SCRIPT_TIMES - 1;
}

/* The longest time that is counted at this place. */
static uint64_t time_at(unsigned place) {
    if (place == 0) return FIRST_US - 1;
    unsigned power = (place - 1) / STEPS + 3, step = (place - 1) % STEPS;
    return (UINT64_C(1) << power) + ((uint64_t)(step + 1) << (power - 2)) - 1;
}

void kw_script_use_count(struct kw_script_use *use, uint64_t us, bool failed) {
    use->calls++;
    use->errors += failed;
    use->total_us += us;
    if (us > use->max_us) use->max_us = us;
    use->times[place_of(us)]++;
}

void kw_script_use_add(struct kw_script_use *sum, const struct kw_script_use *from) {
    sum->calls += from->calls;
    sum->errors += from->errors;
    sum->slow += from->slow;
    sum->total_us += from->total_us;
    if (from->max_us > sum->max_us) sum->max_us = from->max_us;
    for (unsigned i = 0; i < KW_SCRIPT_TIMES; i++) sum->times[i] += from->times[i];
}

uint64_t kw_script_use_quantile(const struct kw_script_use *use, double share) {
    double before = 0, wanted = share * (double)use->calls;
    for (unsigned i = 0; i < KW_SCRIPT_TIMES - 1; i++) {
        before += use->times[i];
        if (use->times[i] && before >= wanted) return time_at(i) < use->max_us ? time_at(i) : use->max_us;
    }
    return use->max_us;
}

/* ---- all rows */

struct kw_script_use *kw_script_uses_next(struct kw_script_uses *uses, size_t *at) {
    while (*at < ROWS) {
        struct kw_script_use *use = &uses->rows[(*at)++];
        if (use->key) return use;
    }
    return NULL;
}

void kw_script_uses_reset(struct kw_script_uses *uses) {
    size_t at = 0;
    for (struct kw_script_use *use; (use = kw_script_uses_next(uses, &at));) {
        use->calls = use->errors = use->slow = use->total_us = use->max_us = use->shards = use->reported = 0;
        memset(use->times, 0, sizeof(use->times));
    }
}
