/* Handlers for CLIENT TRACKING and related commands. See proxy/session/call.h. */
#ifndef KW_PROXY_TRACKING_HANDLERS_H
#define KW_PROXY_TRACKING_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_client_tracking, kw_cmd_client_caching, kw_cmd_client_getredir, kw_cmd_client_trackinginfo;

#endif
