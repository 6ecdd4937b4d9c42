/* The rules for undoing writes to the consumer groups of streams. See the table in undo.c. */
#pragma once

#include "module/txn/undo/undo_log.h"

kw_undo_save_fn kw_undo_group_save_acknowledged, kw_undo_group_save_read, kw_undo_group_save_claimed,
    kw_undo_group_save_auto_claimed, kw_undo_group_save_change;
