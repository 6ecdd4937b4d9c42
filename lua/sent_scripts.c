/*
 * A set of digests. See sent_scripts.h. When it is full it is emptied, which costs one more SCRIPT LOAD for each
 * script.
 */
#include "lua/sent_scripts.h"

#include <string.h>

#include "base/alloc.h"

enum { SET_FIRST = 16, SET_MAX = 8192 };

void kw_script_set_deinit(struct kw_script_set *set) {
    kw_free(set->digests);
    *set = (struct kw_script_set){0};
}

/* Made of 16 digits of the digest, in any case; never 0. */
static uint64_t key_of(const char *sha1) {
    static const uint64_t lower = 0x2020202020202020U; /* has no effect on digits */
    uint64_t words[2];
    memcpy(words, sha1, sizeof(words));
    uint64_t key = ((words[0] | lower) * 0x9e3779b97f4a7c15U) ^ (words[1] | lower);
    return (key ^ key >> 32) | 1;
}

static void put(uint64_t *digests, uint32_t cap, uint64_t key) {
    uint32_t at = (uint32_t)(key >> 1) & (cap - 1);
    while (digests[at]) at = (at + 1) & (cap - 1);
    digests[at] = key;
}

bool kw_script_set_has(const struct kw_script_set *set, const char *sha1) {
    uint64_t key = key_of(sha1);
    if (!set->cap) return false;
    uint32_t at = (uint32_t)(key >> 1) & (set->cap - 1);
    while (set->digests[at] && set->digests[at] != key) at = (at + 1) & (set->cap - 1);
    return set->digests[at] == key;
}

void kw_script_set_add(struct kw_script_set *set, const char *sha1) {
    uint64_t key = key_of(sha1);
    if (set->count * 2 >= set->cap) {
        uint32_t cap = set->cap ? set->cap * 2 : SET_FIRST;
        bool keep = cap <= SET_MAX;
        if (!keep) cap = SET_FIRST;
        uint64_t *digests = kw_calloc(cap, sizeof(*digests));
        for (uint32_t i = 0; keep && i < set->cap; i++) {
            if (set->digests[i]) put(digests, cap, set->digests[i]);
        }
        if (!keep) set->count = 0;
        kw_free(set->digests);
        set->digests = digests;
        set->cap = cap;
    }
    put(set->digests, set->cap, key);
    set->count++;
}
