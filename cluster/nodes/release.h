/* Looks servers up in the table of tested releases, releases.inc. No I/O; thread-safe. */
#pragma once

#include "cluster/nodes/node_info.h"

/* The impact and the fix for a server that is not in the table, as sentences. */
#define KW_RELEASE_ADVICE                                                                                              \
    "The module depends on details of the server, so an untested release can crash or lose data. Install one that "    \
    "docs/reference/servers.md lists, or try your workload on a staging cluster first."

/* Returns false if the node has not reported its version. */
bool kw_release_is_tested(const struct kw_node_info *info);
