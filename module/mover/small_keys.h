/*
 * Copies the small keys of a crowded slot before it opens, so that the open slot only has to rename them. It is a part
 * of the session of slot_copies.c. See docs/internals/migration.md.
 *
 * A copy is only a shortcut. If it is outdated or missing, its key stays on the source, and MIGRATE moves it later.
 * In the transfer, an entry without steps deletes its copy. Main thread only.
 */
#pragma once

#include "module/mover/transfer.h"

/* ---- On the source, before the slot opens */

/* Starts to copy the keys of up to `large_bytes`. Larger ones are added to the followed keys. */
void kw_small_keys_start(int slot, long long large_bytes);
void kw_small_keys_stop(void);
/* Returns true from the start until the first batch is locked. */
bool kw_small_keys_are_copying(void);
/* Call these for each keyspace event, and for each command that leaves the filter. */
void kw_small_keys_note_change(struct kw_text name);
void kw_small_keys_note_command(rm_command *command);
/* Adds keys to a new round of the transfer. Returns true if more rounds would hardly shorten the open slot's work. */
bool kw_small_keys_send(rm_context *context, struct kw_part *part);

/* ---- On the source, in the open slot. `backup` is the hash that lua/scripts/migration/prologue.lua describes. */

/* Locks up to `count` keys whose copies are current, and returns them. None means the end. Sets the part's error. */
struct kw_text_list kw_small_keys_lock(rm_context *context, struct kw_part *part, struct kw_text backup, size_t count);
/*
 * Deletes the locked keys that the target has installed, unless they have changed. `installed` is the result of
 * kw_small_keys_install(). Returns their number, and sets `kept` to the others, which the target must delete.
 * If the batch is no longer known, it changes nothing and sets the part's error.
 */
size_t kw_small_keys_commit(rm_context *context, struct kw_part *part, struct kw_text backup, struct kw_text installed,
                            struct kw_text_list *kept);
/* Keeps the locked batch from being committed. Call it before a repair deletes its keys from the target. */
void kw_small_keys_abandon(void);

/* ---- On the target */

/* Gives the copies their keys' names. Returns a byte for each key: "1", or "0" if it has no copy. */
struct kw_text kw_small_keys_install(rm_context *context, struct kw_part *part, int slot, struct kw_text_list names);
