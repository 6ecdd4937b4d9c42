/*
 * Reads the slow logs of the nodes on which requests were slow, for core/executions.h, and passes its warning on to the
 * metadata service. Main thread only.
 */
#pragma once

#include "proxy/admin/snapshot.h"

struct kw_node_slowlogs;

/* `cluster` is borrowed. Its owner keeps the server, the discovery and the topology in it up to date. */
struct kw_node_slowlogs *kw_node_slowlogs_new(uv_loop_t *loop, const struct kw_admin_snapshot_options *cluster);
void kw_node_slowlogs_close(struct kw_node_slowlogs *logs);
/* Call it after the event loop has stopped. */
void kw_node_slowlogs_free(struct kw_node_slowlogs *logs);
