/* The module's commands. */
#ifndef KW_MODULE_COMMANDS_H
#define KW_MODULE_COMMANDS_H

#include "module/server/api.h"

/* Registers the KW.* commands. Returns false on failure. */
bool kw_commands_register(rm_context *context);

#endif
