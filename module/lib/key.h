/* The slots of keys, and the names of Keyway's own keys. A `slot` must be between 0 and KW_SLOT_COUNT - 1. */
#pragma once

#include "cluster/slot.h"
#include "module/lib/arena.h"

enum { KW_NO_SLOT = -1 };

/* Returns the hash slot of a key. */
int kw_key_slot(struct kw_text key);
bool kw_key_list_shares_slot(struct kw_text_list keys);
/* Returns the name of an internal key in the slot: "keyway:{TAG}", `kind` and `id`. */
struct kw_text kw_key_internal_name(struct kw_arena *arena, int slot, const char *kind, struct kw_text id);
/* Returns true for a name that clients cannot use. */
bool kw_key_is_internal(struct kw_text key);
/* Returns the number of the database to which a stored name belongs. */
int kw_key_database(struct kw_text key);
/* Returns true for the stored name of a key in a numbered database that is kept in one slot, such as "{db3q}a". */
bool kw_key_is_in_slot_database(struct kw_text key);
/* Does the same for a distributed database, such as "<db3q>a". The node does not know which ones are distributed. */
bool kw_key_is_in_spread_database(struct kw_text key);
/* Returns true for the internal key that a script's command on the entire database locks on each shard. */
bool kw_key_is_shard(struct kw_text key);

/* Returns true for KEYS, SCAN, DBSIZE and RANDOMKEY. */
bool kw_key_is_listing(struct kw_text command);
/* Returns true if such a command ends with a selector (base/database_selector.h), which is not its pattern. */
bool kw_key_is_selected_listing(struct kw_text command, int argc, struct kw_text last);

/* Removes "keyway:{TAG}" from the name of an internal key. Returns false for any other key. */
static inline bool kw_key_skip_tag(struct kw_text *key) {
    if (!kw_text_skip(key, "keyway:{") || key->len < KW_SLOT_TAG_LEN) return false;
    *key = kw_text_from(*key, KW_SLOT_TAG_LEN);
    return kw_text_skip(key, "}");
}
