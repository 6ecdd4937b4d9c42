/* Copies the keys whose stored name changes with the key families (families.h). meta/families/move_keys.c runs this. */
#pragma once

#include "module/server/api.h"

rm_command_fn kw_move_command;
/* Forgets the keys that it has found, because they may have changed without an event. */
void kw_move_reset(void);
/* Returns how many of the node's keys kw_families_hide(). */
long long kw_move_count_hidden(void);
