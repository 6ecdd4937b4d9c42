/* Records what happens to a few keys while they are copied in parts. See docs/decisions/0029-copy-in-parts.md. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

extern size_t kw_followed_count;

rm_command_fn kw_follow_command;
/* Call it with every command that leaves the filter, while `kw_followed_count` is not 0. */
void kw_follow_note_command(rm_command *command);
/* Returns true if the key is followed, and has not been deleted since. */
bool kw_follow_has_key(kw_text name);
/* Forgets the keys and the state of the copy. Call it when keys may have changed without an event. */
void kw_follow_stop(void);
/* Stops if the leader has abandoned the copy. Call it from the periodic timer. */
void kw_follow_tick(void);
