/* The server's table of cluster nodes: this node's ID and role, and the owners of the slots. */
#pragma once

#include "cluster/slot_set.h"
#include "module/lib/key.h"
#include "module/server/api.h"

/* These IDs are from the last kw_node_table_read_role(). They are empty outside of a cluster, and until the first
 * event. */
const char *kw_node_table_own_id(void);
const char *kw_node_table_primary_id(void); /* also empty unless the node is a replica */
/* Returns true for a replica. One that has just started is listed as such, but does not replicate yet. */
bool kw_node_table_read_role(void);
bool kw_node_table_is_listed_as_replica(void);
/*
 * Valkey replicates SETSLOT. Around a failover, a replica may not list the named node as a primary, and would reject
 * the command. This names the node's primary instead.
 */
void kw_node_table_redirect_setslot(rm_command *cluster);

/* Returns true if the server rejects commands on keys with CLUSTERDOWN, as it does for two seconds after a restart. */
bool kw_node_table_is_cluster_down(void);

/* What CLUSTER NODES says about the slots. */
struct kw_node_table {
    uint64_t epoch;
    struct kw_slot_set own, assigned, migrating, importing;
    struct kw_slot_set outbid; /* assigned to a node with an epoch below `bid`, instead of being in `assigned` */
    uint64_t bid;
    struct kw_slot_set of_peer; /* of the node whose ID is `peer` */
};

/* Returns false, and logs that, if the server has no table. `peer` may be NULL. */
bool kw_node_table_read(struct kw_node_table *table, uint64_t bid, const char *peer);
/* Runs the CLUSTER subcommand for each range of `slots` that is not in `except`. Returns false on failure. */
bool kw_node_table_change(const char *verb, const struct kw_slot_set *slots, const struct kw_slot_set *except);
