/* Calls of the server's commands, and the state of the server that decides which calls are safe. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

extern bool kw_is_calling; /* the current command is the module's own call, which the filter ignores */

/* Returns the raw reply in the result of rm.Call(), or an empty text if that is NULL. */
kw_text kw_call_peek(rm_reply *reply);
/* The next four free the result of rm.Call(), which may be NULL. This one returns the raw reply, or an empty text. */
kw_text kw_call_copy(kw_arena *arena, rm_reply *reply);
long long kw_call_integer(rm_reply *reply, long long otherwise);
/* On failure, returns false, and logs "Cannot <action>" unless `action` is NULL. */
bool kw_call_succeeded(rm_reply *reply, const char *action);
/* Returns the error of a call whose reply is empty. */
kw_text kw_call_recover_error(rm_context *context, kw_arena *arena, rm_reply *reply);

/* This is also true for the commands of other clients while a script is busy. */
static inline bool kw_server_is_in_script(void) {
    return rm.GetContextFlags(kw_context) & RM_IN_SCRIPT;
}

/* Returns true if the server has interrupted a script or a load to handle an event. */
static inline bool kw_server_is_busy(void) {
    return rm.GetContextFlags(kw_context) & (RM_IN_SCRIPT | RM_IS_LOADING);
}

static inline bool kw_server_is_replica(void) {
    return rm.GetContextFlags(kw_context) & RM_IS_REPLICA;
}
