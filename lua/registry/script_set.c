/* An open-addressing hash set of digests. It is cleared when full, which costs one extra SCRIPT LOAD per script. */
#include "lua/registry/script_set.h"

#include <string.h>

#include "base/alloc.h"

enum { SET_INITIAL = 16, SET_MAX = 8192 };

void kw_script_set_deinit(struct kw_script_set *set) {
    kw_free(set->entries);
    *set = (struct kw_script_set){0};
}

/* Derives a nonzero key from the first 16 digits of the digest, ignoring case. */
static uint64_t key_of(const char *sha1) {
    const uint64_t lower = 0x2020202020202020U; /* has no effect on digits */
    uint64_t words[2];
    memcpy(words, sha1, sizeof(words));
    uint64_t key = ((words[0] | lower) * 0x9e3779b97f4a7c15U) ^ (words[1] | lower);
    return (key ^ key >> 32) | 1;
}

/* Returns the entry with the key, or the free one where it belongs. */
static struct kw_script_entry *probe(struct kw_script_entry *entries, uint32_t cap, uint64_t key) {
    uint32_t at = (uint32_t)(key >> 1) & (cap - 1);
    while (entries[at].key && entries[at].key != key) at = (at + 1) & (cap - 1);
    return &entries[at];
}

struct kw_script_entry *kw_script_set_find(const struct kw_script_set *set, const char *sha1) {
    struct kw_script_entry *entry = set->cap ? probe(set->entries, set->cap, key_of(sha1)) : NULL;
    return entry && entry->key ? entry : NULL;
}

struct kw_script_entry *kw_script_set_add(struct kw_script_set *set, const char *sha1) {
    if (set->count * 2 >= SET_MAX) set->count = set->cap = 0;
    if (set->count * 2 >= set->cap) {
        uint32_t cap = set->cap ? set->cap * 2 : SET_INITIAL;
        struct kw_script_entry *entries = kw_calloc(cap, sizeof(*entries));
        for (uint32_t i = 0; i < set->cap; i++) {
            if (set->entries[i].key) *probe(entries, cap, set->entries[i].key) = set->entries[i];
        }
        kw_free(set->entries);
        set->entries = entries;
        set->cap = cap;
    }
    struct kw_script_entry *entry = probe(set->entries, set->cap, key_of(sha1));
    KW_ASSERT(!entry->key);
    entry->key = key_of(sha1);
    set->count++;
    return entry;
}
