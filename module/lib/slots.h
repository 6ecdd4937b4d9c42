/* Hash slots, sets of them, and the names of Keyway's own keys. A `slot` must be between 0 and KW_SLOTS - 1. */
#pragma once

#include "cluster/slot.h"
#include "module/lib/arena.h"

enum { KW_SLOTS = KW_SLOT_COUNT, KW_NO_SLOT = -1 };

/* Returns the hash slot of a key. */
int kw_text_slot(kw_text key);
/* Returns the name of an internal key in the slot: "keyway:{TAG}", `kind` and `id`. */
kw_text kw_slot_key(kw_arena *arena, int slot, const char *kind, kw_text id);
/* Returns true for a name that clients cannot use. */
bool kw_key_is_internal(kw_text key);
/* Returns true for the internal key that a script's command on the entire database locks on each shard. */
bool kw_key_is_shard(kw_text key);

typedef struct {
    uint8_t bits[KW_SLOTS / 8];
} kw_slot_set;

static inline bool kw_slots_contain(const kw_slot_set *set, long long slot) {
    return set->bits[slot / 8] >> slot % 8 & 1;
}

/* Adds a range, without the numbers in it that are not slots. */
void kw_slots_add(kw_slot_set *set, long long first, long long last);
bool kw_slots_are_empty(const kw_slot_set *set);
