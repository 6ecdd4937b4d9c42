/* CLIENT UNBLOCK. See proxy/meta/call.h. */
#ifndef KW_PROXY_CLIENTS_UNBLOCK_H
#define KW_PROXY_CLIENTS_UNBLOCK_H

#include "proxy/meta/call.h"

kw_command_handler kw_cmd_client_unblock;
extern const struct kw_peer_command kw_client_unblock_command;

#endif
