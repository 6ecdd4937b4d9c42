/* The rules for undoing writes to lists. See the table in undo.c. */
#pragma once

#include "module/txn/undo/undo_log.h"

kw_undo_save_fn kw_undo_list_save_length, kw_undo_list_save_element, kw_undo_list_check_trim, kw_undo_list_save_removed;
kw_undo_run_fn kw_undo_list_run_pop, kw_undo_list_run_first_pop, kw_undo_list_run_move, kw_undo_list_run_trim,
    kw_undo_list_run_insert;
