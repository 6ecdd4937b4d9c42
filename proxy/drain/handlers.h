/* The command handlers of this directory. See session/call.h. */
#ifndef KW_PROXY_DRAIN_HANDLERS_H
#define KW_PROXY_DRAIN_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_client_maint_notifications;
kw_command_handler kw_cmd_keyway_drain_start, kw_cmd_keyway_drain_status, kw_cmd_keyway_drain_cancel;

#endif
