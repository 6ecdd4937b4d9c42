/* Copies the keys whose stored name changes with the key families (families.h). meta/families/mover.c runs this. */
#pragma once

#include "module/server/api.h"

rm_command_fn kw_family_move_command;
/* Forgets the keys that it has found, because they may have changed without an event. */
void kw_family_move_reset(void);
/* Returns how many of the node's keys kw_module_families_hide(). */
long long kw_family_move_count_hidden(void);
