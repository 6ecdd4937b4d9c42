/*
 * The attached cluster according to the metadata service, with lookups by the node names that users pass. Replies that
 * the lookups return are borrowed from the cluster. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "cli/connect/meta.h"
#include "cluster/topology/topology.h"

struct kw_cli_cluster {
    redisReply *nodes;  /* owned; reply to KEYWAY NODES */
    redisReply *shards; /* owned; reply to KEYWAY SHARDS */
};

/*
 * Replaces `cluster` with the leader's state. Returns false after reporting an error for `command`, which includes the
 * case that no cluster is attached. Call kw_cli_cluster_deinit either way.
 */
bool kw_cli_cluster_read(struct kw_cli_cluster *cluster, struct kw_cli_meta_link *link, const char *command);
void kw_cli_cluster_deinit(struct kw_cli_cluster *cluster);

/* Returns the node with this address, ID or ID prefix, or the primary of the shard with this number, or NULL. */
const redisReply *kw_cli_cluster_find(const struct kw_cli_cluster *cluster, const char *name);
/* Like kw_cli_cluster_find, but reports an unknown node. */
const redisReply *kw_cli_cluster_require(const struct kw_cli_cluster *cluster, const char *name);
/* Like kw_cli_cluster_require, but returns the primary of the node's shard. */
const redisReply *kw_cli_cluster_require_primary(const struct kw_cli_cluster *cluster, const char *name);
const redisReply *kw_cli_cluster_by_id(const struct kw_cli_cluster *cluster, const char *id);

/* Returns the primary of the node's shard, which may be the node itself, or NULL if it is unknown. */
const redisReply *kw_cli_cluster_primary(const struct kw_cli_cluster *cluster, const redisReply *node);
/* Returns any replica of `node`, or NULL. */
const redisReply *kw_cli_cluster_replica_of(const struct kw_cli_cluster *cluster, const redisReply *node);
/* Returns true if `view` contains a node of this cluster other than the one at index `self`. */
bool kw_cli_cluster_overlaps(const struct kw_cli_cluster *cluster, const struct kw_topology *view, unsigned self);
bool kw_cli_cluster_is_primary(const redisReply *node);

#define KW_CLI_BUSY_ADVICE                                                                                             \
    "Its host responds, so Keyway waits for up to 'busy-timeout'. A restart would discard the command that it is "     \
    "running. Check its SLOWLOG, and the CPU, memory and disk of its host."

/* Returns true for a replica that is not in its shard's in-sync set, unless the service keeps no sets. */
bool kw_cli_cluster_is_out_of_sync(const redisReply *node);
/* Returns true for an in-sync replica that has yet to save a full synchronization to its append-only file. */
bool kw_cli_cluster_is_saving(const redisReply *node);
/* Formats the `stale_ms` of a node or a shard as "no writes", "up to 12s of writes" or "an unknown amount of writes".
 */
struct kw_cli_age {
    char text[48];
} kw_cli_cluster_data_age(const redisReply *entry);
/*
 * Waits up to 10 seconds until the reachable replicas are in their in-sync sets. `id` selects one replica, or those of
 * a primary. NULL selects all. Returns false after printing a warning.
 */
bool kw_cli_cluster_wait_in_sync(struct kw_cli_meta_link *link, const char *id);

/* These return a primary's lowest slot (or KW_SLOT_COUNT), and the address of the primary with that slot (or ""). */
long long kw_cli_cluster_first_slot(const struct kw_cli_cluster *cluster, const redisReply *primary);
const char *kw_cli_cluster_owner(const struct kw_cli_cluster *cluster, long long first_slot);

/* Returns the lowest slot of an element of KEYWAY SHARDS. */
long long kw_cli_cluster_shard_first_slot(const redisReply *shard);
/* Returns the shard ID of an element of KEYWAY SHARDS or KEYWAY NODES, or 0 for a node that is not in a shard. */
size_t kw_cli_cluster_shard_number(const redisReply *shard_or_node);
