/* The subcommands of KEYWAY FAMILY that list and change key families. Worker thread only. */
#pragma once

#include "proxy/session/handler.h"

kw_command_handler kw_family_cmd_list, kw_family_cmd_change;
