/* KW.HANDOVER NOYIELD and YIELD, which enclose a promotion in lua/scripts/failover/takeover.lua. */
#pragma once

#include "module/server/api.h"

/* Registers the command on a cluster node. Returns false on failure. */
bool kw_yield_guard_init(rm_context *context);
/* Restores the setting if a script has ended before its YIELD. Call it outside of commands. */
void kw_yield_guard_release(void);
