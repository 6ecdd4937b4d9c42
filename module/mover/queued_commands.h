/*
 * The filter sees a command when it arrives, but inside MULTI or during a pause, it runs later. This tells when it must
 * have run. Time is divided into epochs, and at most two of them are unsettled.
 */
#pragma once

#include "module/server/api.h"

extern uint64_t kw_queued_commands_epoch;   /* of the commands that arrive now; positive */
extern uint64_t kw_queued_commands_settled; /* all commands up to this epoch have run, or never will */

/* Call it for each MULTI, and whenever some may have been missed. */
void kw_queued_commands_note_multi(void);
/* Advances both. With `closes`, it disconnects a client that has held them back for seconds. */
void kw_queued_commands_update(bool closes);
