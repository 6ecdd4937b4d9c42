/* The rules for undoing writes to the entries of streams. See the table in undo.c. */
#pragma once

#include "module/txn/undo/undo_log.h"

kw_undo_save_fn kw_undo_stream_check_add, kw_undo_stream_check_trim, kw_undo_stream_check_delete;
kw_undo_run_fn kw_undo_stream_run_add, kw_undo_stream_run_trim, kw_undo_stream_run_delete, kw_undo_stream_run_length;

/* Removes the entries whose removal was postponed, if the key has any. */
void kw_undo_stream_apply_removals(struct kw_undo *undo, struct kw_undo_key *key);

/* Takes MS or MS-SEQUENCE. Returns the second form, or a missing text for anything else. */
struct kw_text kw_undo_stream_full_id(struct kw_undo *undo, struct kw_text id);
/* Takes a full ID. */
bool kw_undo_stream_has_entry(struct kw_undo_call *call, struct kw_text id);
