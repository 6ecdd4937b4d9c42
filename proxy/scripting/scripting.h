/* The entry points of scripting. Worker thread only. */
#pragma once

#include "proxy/session/handler.h"

kw_command_handler kw_scripting_stats_cmd;

/* Runs a scripting command, unless it must wait for a script body. */
kw_stage kw_scripting_run;

/*
 * Returns true if an overdue script on any shard stands in the command's way. A command that goes to the shard of its
 * keys gets BUSY from there instead. Keyway's own commands keep working, so that locks do not expire. So does SELECT,
 * because some clients continue in database 0 if it fails.
 */
bool kw_scripting_is_busy_for(const struct kw_call *call);
/* Replies to such a command with BUSY. It waits for earlier replies, because the script may be the client's own. */
kw_stage kw_scripting_reject_busy;
