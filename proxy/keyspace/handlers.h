/* Handlers for database commands. See proxy/session/call.h. */
#ifndef KW_PROXY_KEYSPACE_HANDLERS_H
#define KW_PROXY_KEYSPACE_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_move, kw_cmd_keyway_databases, kw_cmd_scan, kw_cmd_randomkey;

#endif
