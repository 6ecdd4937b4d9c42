/* Finds the current primaries of a source cluster. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Returns the primary of the source's shard until the next call, or NULL if the other sources have all its slots. */
const struct kw_topo_node *kw_import_topology_find_primary(struct kw_import_source *source);

/* Returns true if `address` is a source, and one node reports that its shard has another primary. */
bool kw_import_topology_is_replaced(struct kw_import_job *job, const char *address);
