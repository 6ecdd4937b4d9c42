/* Handlers for MULTI and related commands. See proxy/session/call.h. */
#ifndef KW_PROXY_TXN_HANDLERS_H
#define KW_PROXY_TXN_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_multi, kw_cmd_discard, kw_cmd_unwatch;

#endif
