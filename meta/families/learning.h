/* Learned key families, for the features that depend on them. Runs on the loop's thread. */
#pragma once

#include "meta/api/api.h"
#include "meta/api/list.h"

/* KEYWAY FAMILY LEARN, and DEL for a learned family. */
void kw_learning_handle_learn(struct kw_api_call *call);
void kw_learning_undo_handle_del(struct kw_api_call *call);

/* Gives the learned families of a slot one on another shard. Migrating the slot would pause their scripts for longer.
 */
void kw_learning_handle_relocate(struct kw_api_call *call);
/* Records that clients have used the family with this name, so that it is evicted last. */
void kw_learning_eviction_note_use(struct kw_api *api, struct kw_arg name);

/*
 * Counts the shards that hold a learned family and are filling up faster than the others. Adds a warning for each,
 * unless `list` is NULL.
 */
unsigned kw_learning_placement_outgrown_shards(const struct kw_api *api, struct kw_api_list *list);
/* Adds a warning for each of those, and for each queue that is too large to learn. */
void kw_learning_warnings(const struct kw_api *api, struct kw_api_list *list);
