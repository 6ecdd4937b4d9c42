/* Controls the server's cluster bus. The module API cannot, so this uses DEBUG. Failures are logged. */
#pragma once

#include <stdbool.h>

/* Closes this node's link to `peer`, or all links in both directions if that is NULL. */
void kw_cluster_bus_close_links(const char *peer);
/* Makes Valkey discard the messages that it receives, or stop doing so. Returns false on failure. */
bool kw_cluster_bus_ignore(bool ignore);
