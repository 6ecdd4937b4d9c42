/* The key families that the metadata leader has stored on this node, and the phase of their change. */
#pragma once

#include "base/family_patterns.h"
#include "module/lib/arena.h"
#include "module/server/api.h"

#define KW_OTHER_FAMILIES "ERR the node has other key families"

enum { KW_MODULE_FAMILIES_ARGUMENTS = 7 }; /* of KW.MOVE SET */

enum kw_module_families_move_phase {
    KW_MOVE_SETTLED,
    KW_MOVE_SCANNING,
    KW_MOVE_COPYING,    /* clients cannot use the new names */
    KW_MOVE_DRAINING,   /* only the scripts and transactions that have started can use the old ones */
    KW_MOVE_FROZEN,     /* nothing can */
    KW_MOVE_CLEANING,   /* the new names are in force, and the originals are being deleted */
    KW_MOVE_DISCARDING, /* the old names are in force again, and the copies are being deleted */
};

extern enum kw_module_families_move_phase kw_module_families_phase;
extern bool kw_module_families_exist;        /* only families.c changes these two */
extern bool kw_module_families_are_stale;    /* set it when the function libraries may have changed */
extern bool kw_module_families_may_be_reset; /* set it when CLUSTER RESET may be about to run */

enum kw_module_families_verdict { KW_NAMES_UNTAGGED, KW_NAMES_CURRENT, KW_NAMES_OUTDATED };

rm_command_fn kw_module_families_command, kw_module_families_hides_command;
/* Applies and stores the arguments of KW.MOVE SET. Returns an error, or NULL. */
const char *kw_module_families_set(rm_context *context, const struct kw_text *args, bool *is_same_change);
uint64_t kw_module_families_serial(void);
uint64_t kw_module_families_digest(void); /* kw_family_patterns_digest() of their lines */
/* Orders the states that have the same serial. */
uint64_t kw_module_families_step(void);
/* Returns what the change means for a key. With KW_KEY_MOVES, copies the new name to `arena` if that is not NULL. */
enum kw_key_fate kw_module_families_fate(struct kw_text name, struct kw_arena *arena, struct kw_text *new_name);
/* Returns true for a copy that clients cannot use yet, and for an original that they can no longer use. */
bool kw_module_families_hide(struct kw_text name);
/* If the new families take the key for a job, returns the hash field that jobs have. Otherwise, its data is NULL. */
struct kw_text kw_module_families_job_field(struct kw_text name);
/* Reads the state if it is stale. Call it only between commands. */
void kw_module_families_reload(void);
/* Forgets the families if CLUSTER RESET has succeeded. Call it before the node can get peers or slots again. */
void kw_module_families_check_reset(void);
/* Does both of those. */
void kw_module_families_on_loop(bool after_sleep);
/* Returns true if a script or transaction cannot use the key now. One that has started gets updated names instead. */
bool kw_module_families_block(struct kw_text key, bool has_started);
/* Adds the INFO fields that tell a flush whether keys are moving between shards, or have moved for a family. */
void kw_module_families_print_info(rm_info_context *info);
/* Returns true if a script's rule (script_keys.h) gives the same names as the node's families, and no move is in
 * progress. */
bool kw_module_families_follow(struct kw_text rule);
/* Returns the patterns that are in force, or NULL if there are none. They are valid until the state changes. */
const struct kw_family_patterns *kw_module_families_patterns(void);
/* Returns the name that a current proxy would have produced, for work that has started and cannot be rejected. */
struct kw_text kw_module_families_update(struct kw_arena *arena, struct kw_text key);
/* Reverses that. Keeps `key` if its client's name is a stored name too, which a preamble would restore again. */
struct kw_text kw_module_families_client_name(struct kw_arena *arena, struct kw_text key);
/* Updates the outdated names in a script's call. Returns true to reject the command, and then may set `*slot`. */
bool kw_module_families_filter(rm_command *command, int *slot);
/* Judges a command whose first argument is `tag`, if that is KW.KNOWN or KW.WATCH. Removes the keys of KW.WATCH. */
enum kw_module_families_verdict kw_module_families_check_tag(rm_command *command, struct kw_text tag);
