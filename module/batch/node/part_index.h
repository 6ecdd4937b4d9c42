/* What the rest of the module needs to know about the locks of this node's parts. Main thread only. */
#pragma once

#include "cluster/slot_set.h"
#include "module/batch/protocol/part_queue.h"

/* Only module/batch/ changes it. */
extern struct kw_part_node kw_part_index_node;

/* Returns false if the node certainly has no part. */
static inline bool kw_part_index_has_locks(void) {
    return kw_part_index_node.scope_count > 0 || kw_part_index_node.is_rebuilding;
}

/* Returns true if a part has a key or its record in the slot. */
bool kw_part_index_has_slot(int slot);
/* Returns true if a part's lock conflicts with this use of the key. `spans_tag` is as in kw_key_use. */
bool kw_part_index_has_key(int slot, struct kw_text key, bool writes, bool spans_tag);
/* Returns true if a script of a part is running, and that part's own lock allows this use of the key. */
bool kw_part_index_is_own_key(int slot, struct kw_text key, bool writes);
/* Returns false if the command in the filter certainly conflicts with no part. It allocates nothing. */
bool kw_part_index_may_conflict(rm_command *command, struct kw_text name);

/* Returns a name for the part that has locked the key, which is not the ID of a transaction, or an empty text. */
struct kw_text kw_part_index_find_owner(struct kw_arena *arena, struct kw_text key);
/* Returns the age of the oldest part that keeps clients from reading the key, or 0. */
uint64_t kw_part_index_age_ms(int slot, struct kw_text key);
/* Returns a locked key that passes the test, or a text without data. It is valid until the running command ends. */
struct kw_text kw_part_index_find_key(kw_part_queue_test_fn *test, const void *data);
/* Adds the slots of the records that have been on this node for this long. */
void kw_part_index_list_old_records(uint64_t min_age_ms, struct kw_slot_set *slots);

/* ---- Transactions within one slot, whose commands pass the filter long before they run */

/* Counts the locks that parts have taken. */
uint64_t kw_part_index_count_changes(void);
/* Returns true if the slot has locks, and has gained one since that count was `changes`. */
bool kw_part_index_changed_since(int slot, uint64_t changes);
/* Call it for each key of a WATCH. A watch of a slot's lock hash is broken when a part locks a key in that slot. */
void kw_part_index_note_watch(struct kw_text key);
void kw_part_index_on_lock(int slot);
