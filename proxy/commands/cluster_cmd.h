/* The address that the proxy reports to a client as its own. Worker thread only. */
#pragma once

#include "proxy/session/session.h"

struct kw_local_address {
    char host[64];
    unsigned port;
};

/* Gets the address that the client connected to. */
void kw_cluster_cmd_local_address(struct kw_session *session, struct kw_local_address *address);
