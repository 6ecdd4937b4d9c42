/* Keeps the clients' scripts from calling the module's commands. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

enum { KW_PROXY_SECRET_LEN = 32 };

rm_command_fn kw_script_access_restrict_command; /* KW.RESTRICT user secret */
/* Registers a command that the scripts of a restricted user cannot call. `name` must be static. */
bool kw_script_access_register(rm_context *context, const char *name, rm_command_fn *run, const char *flags);
/* Returns true if a script may use the module. Otherwise, replies with an error. `secret` may be empty. */
bool kw_script_access_admit(rm_context *context, struct kw_text secret);
