/* Copies the large keys of a migrating slot. meta/migration/parts.c runs this. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

rm_command_fn kw_slot_copies_command;
/* The later parts would not show that a copy has lost its earlier ones, so its source starts over. */
void kw_slot_copies_on_eviction(struct kw_text name);
/* Adds a field to INFO for each slot that had hidden copies after the last KW.PARTS, with the number of those keys. */
void kw_slot_copies_print_info(rm_info_context *info);
/* Resets those numbers. Call it when the node gets another role or other data. */
void kw_slot_copies_forget(void);
