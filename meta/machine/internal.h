/* The functions that the files of the state machine share. */
#pragma once

#include "meta/machine/machine.h"
#include "meta/state/state_internal.h"

/* ---- machine.c */
/* Moves `fresh` into `state`, keeping the listener. `fresh` gets the old contents, which the caller frees. */
void kw_meta_machine_replace(struct kw_meta_state *state, struct kw_meta_state *fresh);

/* ---- restore.c */
/* Applies a RESTORE or MERGE record. */
void kw_meta_machine_restore_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                                   struct kw_meta_record_result *result);
/* Returns true if the backup parts in a loaded snapshot are consistent. */
bool kw_meta_machine_restore_parts_valid(const struct kw_meta_state *state);
/* Drops the parts of an incomplete backup. */
void kw_meta_machine_restore_drop_parts(struct kw_meta_state *state);
