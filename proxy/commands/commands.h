/* What the files of this directory share. They serve the commands that belong to no other feature. */
#pragma once

#include "proxy/session/call.h"

kw_command_handler kw_cmd_keyway_culprits, kw_cmd_keyway_hotkeys, kw_cmd_keyway_hotslots, kw_cmd_keyway_slowlog_get;
kw_command_handler kw_cmd_cluster_view; /* for the CLUSTER subcommands that show the proxies */

struct kw_local_address {
    char host[64];
    unsigned port;
};

/* Gets the address that the client connected to. Defined in cluster.c. */
void kw_local_address_get(struct kw_session *session, struct kw_local_address *address);
