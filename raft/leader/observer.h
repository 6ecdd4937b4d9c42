/*
 * The observer records what changes at the Redis nodes without Keyway's doing, or while failover is off. While this
 * node leads and a cluster is attached, it asks the Redis nodes for their roles and slots
 * (cluster/topology/discovery.h) and submits each change as a new map. On a follower, or with no cluster, it has no
 * connections.
 *
 * Not every topology may replace the map: one without a reachable node, without slots, of another cluster, or of an
 * older epoch is ignored. Everything on the loop's thread.
 */
#ifndef KW_RAFT_LEADER_OBSERVER_H
#define KW_RAFT_LEADER_OBSERVER_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "cluster/topology/topology.h"
#include "raft/state/map.h"

struct kw_observer;
struct kw_raft_node;

/* `replica` is borrowed. User and password: "" for none; copied. */
struct kw_observer *kw_observer_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *user,
                                    const char *password);

/* To be called after entries were applied or the role changed: starts, stops, or compares anew. */
void kw_observer_update(struct kw_observer *observer, bool leader);
void kw_observer_set_auth(struct kw_observer *observer, const char *user, const char *password);

/* Asks the nodes again soon: somebody may be waiting for a change to show. `observer` may be NULL. */
void kw_observer_refresh(struct kw_observer *observer);

/* No callback but `closed` runs afterwards; `observer` is gone then. */
void kw_observer_close(struct kw_observer *observer, void (*closed)(void *ctx), void *ctx);

/* Why a topology must not replace the map; NULL: it may. Pure. */
const char *kw_observer_refusal(const struct kw_map *map, const struct kw_topology *seen, const struct kw_map *fresh);

#endif
