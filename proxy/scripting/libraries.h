/*
 * Runs FUNCTION LOAD, DELETE, FLUSH and RESTORE, and keeps them away from Keyway's own libraries
 * (lua/library/library.h). The reply to a change waits for the lease in function_list.h.
 */
#pragma once

#include "proxy/dispatch/dispatch.h"

/* Takes a command for all shards. Returns false if the caller must broadcast it unchanged. Worker thread. */
bool kw_scripting_libraries_try_run(const struct kw_call *call);
