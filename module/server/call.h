/* Calls of the server's commands. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

extern bool kw_server_call_is_running; /* the current command is the module's own call, which the filter ignores */

/* Returns the raw reply in the result of rm.Call(), or an empty text if that is NULL. */
struct kw_text kw_server_call_peek(rm_reply *reply);
/* The next four free the result of rm.Call(), which may be NULL. This one returns the raw reply, or an empty text. */
struct kw_text kw_server_call_copy(struct kw_arena *arena, rm_reply *reply);
long long kw_server_call_integer(rm_reply *reply, long long otherwise);
/* On failure, returns false, and logs "Cannot <action>" unless `action` is NULL. */
bool kw_server_call_succeeded(rm_reply *reply, const char *action);
/* Returns the error of a call whose reply is empty. */
struct kw_text kw_server_call_recover_error(rm_context *context, struct kw_arena *arena, rm_reply *reply);

/* For the filter. An ordinary lookup could expire the key, and the filter cannot replicate that. */
bool kw_server_call_key_exists(struct kw_text key);
