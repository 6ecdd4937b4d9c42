/* Forms a Redis Cluster from empty nodes. Main thread. */
#pragma once

#include "cli/manage/attach.h"

/*
 * Gives the slots to the first `shards` nodes, and makes the others their replicas in turn. Waits up to `reply_ms` for
 * each reply, and until `deadline_ms` for the nodes to meet, but not for 'cluster_state:ok'. Safe to repeat after an
 * interruption. Returns false after reporting an error.
 */
bool kw_cli_create_cluster(const struct kw_cli_node_list *nodes, unsigned shards, unsigned reply_ms,
                           uint64_t deadline_ms);
