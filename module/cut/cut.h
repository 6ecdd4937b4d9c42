/*
 * This node's part of a restore point: the replication offset at one instant T, on which all primaries agree without
 * waiting for each other. docs/internals/backup-log.md has the design. Main thread only.
 *
 *   KW.CUT                       Returns this node's clock, and the number of its atomic migrations' events.
 *   KW.CUT id from-us until-us   Schedules a cut. T is somewhere between those two readings of that clock.
 *   KW.CUT id                    Returns the same two numbers, and the cut's offset, replication ID and wait in us.
 */
#pragma once

#include "module/server/api.h"

rm_command_fn kw_module_cut_command;

/* Only cut.c changes it. */
extern bool kw_module_cut_is_scheduled;

/* The filter calls this before each command while that flag is set. */
void kw_module_cut_before_command(void);
