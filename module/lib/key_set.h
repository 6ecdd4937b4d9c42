/*
 * A set of key names, or only of their 64-bit hashes, that never pauses to resize. A member takes about 12 bytes, or 24
 * plus its name. Main thread only.
 */
#pragma once

#include "module/lib/text.h"

/* An empty set is all zeros, apart from `has_names`. */
struct kw_key_set {
    struct kw_key_bucket **buckets;
    size_t count, bucket_count;
    bool has_names;
};

typedef void kw_key_set_visit_fn(struct kw_text name, void *data);

/* These return true if the set has changed. `hash` is kw_text_hash64() of the name. */
bool kw_key_set_add(struct kw_key_set *set, struct kw_text name, uint64_t hash);
bool kw_key_set_remove(struct kw_key_set *set, struct kw_text name, uint64_t hash);

/* Empties the set in constant time. The memory of a large one is left to kw_key_set_collect_garbage(). */
void kw_key_set_clear(struct kw_key_set *set);
/* Frees up to about 150,000 members of the cleared sets. Call it periodically. */
void kw_key_set_collect_garbage(void);

/*
 * Visits a few names, and returns the next cursor. The first and the last cursor are 0. A cursor is a position in an
 * order of the hashes, so it is valid in any set, and no name is visited twice. `visit` must not change the set.
 */
uint32_t kw_key_set_scan(const struct kw_key_set *set, uint32_t cursor, kw_key_set_visit_fn *visit, void *data);
/* Returns the name that `random` selects, which is valid until the set changes. The set must not be empty. */
struct kw_text kw_key_set_pick(const struct kw_key_set *set, uint64_t random);
