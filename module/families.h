/* The key families that the metadata leader has stored on this node, and the move of keys when they change. */
#pragma once

#include "base/family_patterns.h"
#include "module/lib/arena.h"
#include "module/server/api.h"

extern bool kw_has_families;       /* only families.c changes it */
extern bool kw_families_are_stale; /* set it when the function libraries may have changed */

rm_command_fn kw_move_command, kw_families_command;
/* Reads the state if it is stale. Call it only between commands. */
void kw_families_reload(void);
/* Forgets the keys that were found for a move, because the data has been replaced. */
void kw_families_reset_search(void);
/* Returns true if a script or transaction cannot use the key now. One that has started gets updated names instead. */
bool kw_families_block(kw_text key, bool has_started);
/* Adds the INFO fields that tell a flush whether keys are moving between shards, or have moved for a family. */
void kw_families_print_info(rm_info_context *info);
/* Returns true if a script's rule (script_key_names.h) gives the same names as the node's families, and no move is in
 * progress. */
bool kw_families_follow(kw_text rule);
/* Returns the patterns that are in force, or NULL if there are none. They are valid until the state changes. */
const struct kw_patterns *kw_families_patterns(void);
/* Returns the name that a current proxy would have produced, for work that has started and cannot be rejected. */
kw_text kw_families_update(kw_arena *arena, kw_text key);
/* Updates the outdated names in a script's call. Returns true to reject the command, and then may set `*slot`. */
bool kw_families_filter(rm_command *command, int *slot);
