/* Copies the large keys of a migrating slot. meta/migration/parts.c runs this. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

rm_command_fn kw_slot_copies_command;
/* The later parts would not show that a copy has lost its earlier ones, so its source starts over. */
void kw_slot_copies_on_eviction(struct kw_text name);
