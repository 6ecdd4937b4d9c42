/* The module's commands. */
#pragma once

#include "module/server/api.h"

/* Registers the KW.* commands. Returns false on failure. */
bool kw_module_commands_register(rm_context *context);
