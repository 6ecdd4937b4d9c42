/* Handlers for SCRIPT, FUNCTION and KEYWAY SCRIPTS. See proxy/session/call.h. */
#ifndef KW_PROXY_SCRIPTING_HANDLERS_H
#define KW_PROXY_SCRIPTING_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_script_exists, kw_cmd_script_show, kw_cmd_script_debug, kw_cmd_script_kill,
    kw_cmd_function_stats, kw_cmd_keyway_scripts;

/* Commands that share a handler. */
#define kw_cmd_function_kill kw_cmd_script_kill

#endif
