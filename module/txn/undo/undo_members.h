/* The rules for undoing writes to hashes, sets and sorted sets. See the table in undo.c. */
#pragma once

#include "module/txn/undo/undo_log.h"

kw_undo_save_fn kw_undo_members_save_field_pairs, kw_undo_members_save_fields, kw_undo_members_save_removed_fields;

kw_undo_save_fn kw_undo_members_save_moved;
kw_undo_run_fn kw_undo_members_run_set_change, kw_undo_members_run_set_pop;

kw_undo_save_fn kw_undo_members_save_score_pairs, kw_undo_members_save_positions, kw_undo_members_save_scores;
kw_undo_save_fn kw_undo_members_save_score_range, kw_undo_members_save_lex_range, kw_undo_members_save_rank_range;
kw_undo_save_fn kw_undo_members_save_pop, kw_undo_members_save_multi_pop;
