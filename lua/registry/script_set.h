/* The set of scripts loaded over one backend connection, which owns it. Zero-initialize it. Not thread-safe. */
#pragma once

#include "base/base.h"

struct kw_script_entry {
    uint64_t key;     /* 0 marks a free entry */
    uint64_t used;    /* when the script was last called, in the caller's unit */
    uint64_t used_us; /* the same as a time, if the caller needs that */
};

struct kw_script_set {
    struct kw_script_entry *entries; /* owned */
    uint32_t cap;                    /* a power of two */
    uint32_t count;
    /* kw_script_registry_generation() when the set was filled; a change makes the set stale. */
    uint64_t generation;
};

/* `sha1` has 40 characters. An entry is valid until the next change of the set. Returns NULL if there is none. */
struct kw_script_entry *kw_script_set_find(const struct kw_script_set *set, const char *sha1);
/* The script must not be in the set. */
struct kw_script_entry *kw_script_set_add(struct kw_script_set *set, const char *sha1);
void kw_script_set_deinit(struct kw_script_set *set);
