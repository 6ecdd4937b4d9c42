/*
 * All Redis nodes of a cluster at once, each with a connection of its own: for commands that look at the whole. They
 * only read. Every wait is bounded; a node that does not answer is left out from then on, and says why. Main thread.
 */
#ifndef KW_CLI_LIB_NODE_POOL_H
#define KW_CLI_LIB_NODE_POOL_H

#include <hiredis/hiredis.h>

#include "cli/lib/credentials.h"
#include "cli/lib/meta_link.h"
#include "cluster/topology/topology.h"

struct kw_cli_fleet_node {
    const struct kw_topo_node *at; /* ref, of the topology */
    unsigned shard;                /* its number in `keyway-cli status`, from 1; 0: it has no part in any slot */
    redisContext *link;            /* own; NULL: it does not answer */
    char error[128];               /* why not */
};

struct kw_cli_fleet {
    const struct kw_cli_login *login; /* ref */
    struct kw_cli_meta_link *meta;    /* own; NULL: a Redis node was named */
    struct kw_topology *topology;     /* own reference */
    struct kw_cli_fleet_node *nodes;  /* own; in the order of the topology */
    unsigned count;
    unsigned shard_count;
    unsigned *primaries; /* own; of each shard, by its number less 1: the index of its primary */
};

/*
 * Finds the cluster and connects to its nodes. False, and reported, when nobody tells what it is; kw_cli_fleet_close
 * frees in either case. Starts from the Redis node at `address`, or from the metadata service if that is NULL. `login`
 * stays borrowed.
 */
bool kw_cli_fleet_open(struct kw_cli_fleet *fleet, const struct kw_cli_meta_options *meta,
                       const struct kw_cli_login *login, const char *address, const char *what);
void kw_cli_fleet_close(struct kw_cli_fleet *fleet);

/*
 * Sends a command (in hiredis's format) to every connected node in parallel. Returns one reply per node, or NULL for a
 * node that did not respond. Free the array and the replies with kw_cli_fleet_free.
 */
redisReply **kw_cli_fleet_ask(struct kw_cli_fleet *fleet, const char *format, ...);
void kw_cli_fleet_free(const struct kw_cli_fleet *fleet, redisReply **replies);

/* Sends a command to one node and waits. Returns the reply, which the caller frees, or NULL if the node is gone. */
redisReply *kw_cli_fleet_command(struct kw_cli_fleet_node *node, const char *format, ...);

/* Returns the key families that the metadata service has stored, or NULL. The caller frees the reply. */
redisReply *kw_cli_fleet_families(const struct kw_cli_fleet *fleet);

/*
 * For each shard the node that is to be asked for much: a replica in sync, which spares the primary, where there is one
 * and `replicas` is set. `nodes` has room for every shard.
 */
void kw_cli_fleet_choose(struct kw_cli_fleet *fleet, bool replicas, unsigned *nodes);

/* Reports which primaries do not answer, so that what is shown lacks their part. False: all do. */
bool kw_cli_fleet_complain(const struct kw_cli_fleet *fleet);

/* Writes what was sent by redisAppendCommand, so that the node begins before its reply is waited for. */
void kw_cli_fleet_flush(struct kw_cli_fleet_node *node);
/* The next reply of a pipeline; NULL when the node is gone. To be freed. */
redisReply *kw_cli_fleet_reply(struct kw_cli_fleet_node *node);

#endif
