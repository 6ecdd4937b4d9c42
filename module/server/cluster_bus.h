/* Inspects and controls the cluster bus. The module API cannot, so this uses DEBUG. Failures are logged. */
#pragma once

#include "module/lib/arena.h"

struct kw_cluster_bus_link {
    struct kw_text direction, node; /* "to" or "from", and the peer's ID */
    long long created_ms;           /* Unix time */
};

/* Calls `visit` for each link, with texts that are valid during the call. Returns false if they are unknown. */
bool kw_cluster_bus_list_links(void (*visit)(const struct kw_cluster_bus_link *link, const void *data),
                               const void *data);

/* Closes this node's link to `peer`, or all links in both directions if that is NULL. */
void kw_cluster_bus_close_links(const char *peer);
/* Makes Valkey discard the messages that it receives, or stop doing so. Returns false on failure. */
bool kw_cluster_bus_ignore(bool ignore);
