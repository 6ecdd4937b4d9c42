/* The hooks through which the state machine derives the history. They issue no versions and cannot fail. */
#pragma once

#include "meta/history/state/history.h"
#include "meta/state/state_internal.h"

/* ---- history.c */
/* Appends the event with the next ID and the time of the current entry. Its texts must not be in the events table. */
void kw_history_append(struct kw_meta_state *state, const struct kw_event *event);
void kw_history_count_failover(struct kw_meta_state *state, unsigned shard, unsigned outcome);
void kw_history_forget_shard(struct kw_meta_state *state, unsigned shard);
/* Stores whether the history lists the node as failed. Returns true if that is a change. */
bool kw_history_set_failed(struct kw_meta_state *state, const char *node_id, bool failed);

/* ---- history_map.c */
/* Call before `fresh` replaces the slot map. */
void kw_history_map_on_change(struct kw_meta_state *state, const struct kw_map *fresh);
/* Call before the failover record changes. Either operation is NULL if there is none. */
void kw_history_map_on_failover(struct kw_meta_state *state, const struct kw_failover_op *before,
                                const struct kw_failover_op *after);

/* ---- history_table.c */
/* Call before a PUT or DELETE is written. */
void kw_history_table_on_write(struct kw_meta_state *state, const struct kw_meta_record *record);
/* Call after the format level has risen, and after a backup was activated. */
void kw_history_table_on_level(struct kw_meta_state *state);
void kw_history_table_on_restore(struct kw_meta_state *state);
