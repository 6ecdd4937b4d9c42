/* The state of the server that decides which calls are safe. */
#pragma once

#include "module/server/api.h"

/* This is also true for the commands of other clients while a script is busy. */
static inline bool kw_context_is_in_script(void) {
    return rm.GetContextFlags(kw_context) & RM_IN_SCRIPT;
}

/* Returns true if the server has interrupted a script or a load to handle an event. */
static inline bool kw_context_is_busy(void) {
    return rm.GetContextFlags(kw_context) & (RM_IN_SCRIPT | RM_IS_LOADING);
}

static inline bool kw_context_is_replica(void) {
    return rm.GetContextFlags(kw_context) & RM_IS_REPLICA;
}
