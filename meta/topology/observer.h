/*
 * Records topology changes that Keyway did not make, such as an election in a shard that it leaves to Redis Cluster.
 * While this node is the leader and a cluster is attached, it polls the Redis nodes for their roles and slots
 * (cluster/discovery/discovery.h) and submits each change as a new map. Otherwise it has no connections.
 *
 * A topology is ignored if it has no reachable node, has no slots, belongs to another cluster or has an older epoch.
 * It changes no role in a shard that has a term (kw_map_keep_decisions()). Loop thread only.
 */
#pragma once

#include <uv.h>

#include "cluster/topology/topology.h"
#include "meta/settings/settings.h"
#include "meta/state/map.h"

struct kw_authority;
struct kw_observer;
struct kw_raft_node;

/* The arguments are borrowed until it is closed. */
struct kw_observer *kw_observer_new(uv_loop_t *loop, struct kw_raft_node *raft_node,
                                    const struct kw_authority *authority, const struct kw_meta_settings *settings);

/* Starts, stops or re-evaluates. Call this after entries were applied or the role changed. */
void kw_observer_update(struct kw_observer *observer, bool leader);
/* Call this after 'cluster-username' or 'cluster-password' has changed. */
void kw_observer_reload_auth(struct kw_observer *observer);

/* Returns what the nodes report, including the claims that are not recorded, or NULL. Valid for this loop iteration. */
const struct kw_topology *kw_observer_topology(const struct kw_observer *observer);

/* Returns true if a node lists another one under an unusable address. `observer` may be NULL. */
bool kw_observer_misses_nodes(const struct kw_observer *observer);

/* Polls the nodes again soon, for a client that waits for a change. `observer` may be NULL. */
void kw_observer_refresh(struct kw_observer *observer);

/* Stops observing. The memory is freed when the last callback has run. */
void kw_observer_close(struct kw_observer *observer);

/* Returns why a topology must not replace the map, or NULL if it may. No I/O. */
const char *kw_observer_reject_reason(const struct kw_map *map, const struct kw_topology *seen,
                                      const struct kw_map *fresh);
