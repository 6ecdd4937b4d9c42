/*
 * The attached cluster, as the metadata service has it, and its nodes by the names that people have for them. Main
 * thread.
 */
#ifndef KW_CLI_LIB_CLUSTER_H
#define KW_CLI_LIB_CLUSTER_H

#include <hiredis/hiredis.h>
#include <stdbool.h>

#include "cli/lib/meta_link.h"
#include "cluster/topology/topology.h"

struct kw_cli_cluster {
    redisReply *nodes;  /* own; of KEYWAY NODES */
    redisReply *shards; /* own; of KEYWAY SHARDS */
};

/*
 * Asks the leader; what was in `cluster` is freed. `what` is the command, for messages. False, and reported, when it
 * does not answer or no cluster is attached. kw_cli_cluster_deinit frees in either case.
 */
bool kw_cli_cluster_read(struct kw_cli_cluster *cluster, struct kw_cli_meta_link *link, const char *what);
void kw_cli_cluster_deinit(struct kw_cli_cluster *cluster);

/*
 * The node with that address, id, or begin of an id; for the number of a shard in `keyway-cli status` its primary.
 * NULL: there is none. Borrowed, as the next ones.
 */
const redisReply *kw_cli_cluster_find(const struct kw_cli_cluster *cluster, const char *name);
/* The same, reported where there is none. */
const redisReply *kw_cli_cluster_need(const struct kw_cli_cluster *cluster, const char *name);
/* Like kw_cli_cluster_need, but returns the primary of the node's shard. */
const redisReply *kw_cli_cluster_need_primary(const struct kw_cli_cluster *cluster, const char *name);
const redisReply *kw_cli_cluster_by_id(const struct kw_cli_cluster *cluster, const char *id);

/* The primary of a node: for a primary the node itself. NULL: not known. */
const redisReply *kw_cli_cluster_primary(const struct kw_cli_cluster *cluster, const redisReply *node);
/* One of its replicas; NULL: it has none. */
const redisReply *kw_cli_cluster_replica_of(const struct kw_cli_cluster *cluster, const redisReply *node);
/* Whether a node that sees `view`, where it is `self` itself, sees nodes of this cluster. */
bool kw_cli_cluster_is_seen(const struct kw_cli_cluster *cluster, const struct kw_topology *view, unsigned self);
bool kw_cli_cluster_is_primary(const redisReply *node);

/* The lowest slot of a primary; KW_SLOT_COUNT when it has none. And the address of the primary that has a slot; "". */
long long kw_cli_cluster_first_slot(const struct kw_cli_cluster *cluster, const redisReply *primary);
const char *kw_cli_cluster_owner(const struct kw_cli_cluster *cluster, long long first_slot);

/* For an element of KEYWAY SHARDS, these return its lowest slot, and its number from 1 in the order of those slots. */
long long kw_cli_shard_first_slot(const redisReply *shard);
size_t kw_cli_shard_number(const redisReply *shards, const redisReply *shard);

#endif
