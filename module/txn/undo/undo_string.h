/* The rules for undoing writes to a part of a string. See the table in undo.c. */
#pragma once

#include "module/txn/undo/undo_log.h"

kw_undo_save_fn kw_undo_string_save_length, kw_undo_string_save_range, kw_undo_string_save_bit,
    kw_undo_string_save_bitfield;
kw_undo_run_fn kw_undo_string_run_counter;
