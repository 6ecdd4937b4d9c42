/*
 * Detects that a shard may have lost acknowledged writes, so that a client's WAIT proves nothing about them.
 * There are three causes, each reported through kw_features.writes_lost():
 *
 *   - A replica takes over the slots, and the metadata service has not announced a planned failover.
 *   - The primary has restarted. Its run ID has changed.
 *   - The primary was demoted and promoted again between two topologies. Every promotion changes master_replid2.
 *
 * The IDs come from INFO, which the first connection to a node sends before any write. Worker thread only.
 */
#pragma once

#include "cluster/nodes/node_info.h"
#include "proxy/core/request.h"
#include "proxy/core/written.h"

struct kw_node_history {
    char run_id[KW_RUN_ID_LEN + 1];  /* "": unknown */
    char replid2[KW_RUN_ID_LEN + 1]; /* since the node became a primary; "": unknown */
    /* A promoted replica keeps its role here until it owns a slot. */
    enum { KW_HISTORY_UNLISTED, KW_HISTORY_REPLICA, KW_HISTORY_PRIMARY } role;
    uint64_t epoch;    /* its configuration epoch */
    bool is_stale;     /* the epoch has changed since INFO was last sent, or that INFO has not shown a primary */
    bool disconnected; /* it may have restarted since run_id was read */
    bool probing;      /* INFO is in flight */
};

/* Returns the ranges in which the node, which may be NULL, owns a slot, or in which a slot has no owner. */
uint64_t kw_node_history_slot_ranges(const struct kw_worker *worker, const struct kw_node *node);

/* Call before a slot's owner changes from `previous`, which may be NULL. `planned`: no write can have been lost. */
void kw_node_history_on_new_owner(struct kw_node *node, struct kw_node *previous, bool planned);
/* Records a new topology's role and epoch, after its owners. A demotion closes the links of clients' WAITs. */
void kw_node_history_on_role(struct kw_node *node, bool primary, uint64_t epoch);

/*
 * Queues INFO, which updates the history and link->run before the next reply arrives. link->run stays 0 if the node is
 * busy. Returns 0 or KW_ENOMEM.
 */
int kw_node_history_probe(struct kw_link *link);
/* Does the same only if the history is incomplete or stale. Call it before the link's first write. */
int kw_node_history_refresh(struct kw_link *link);
/* Completes the history of a node that was promoted or has finished loading. Call it on every tick. */
void kw_node_history_tick(struct kw_link *link);
