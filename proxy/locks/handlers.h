/* Handlers for LOCK, SESSION and FENCED. See proxy/session/call.h. */
#ifndef KW_PROXY_LOCKS_HANDLERS_H
#define KW_PROXY_LOCKS_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_fenced, kw_cmd_lock;

/* Commands that share a handler. */
#define kw_cmd_session kw_cmd_lock

#endif
