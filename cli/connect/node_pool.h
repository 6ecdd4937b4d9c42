/*
 * Holds a connection to every Redis node of a cluster, for read-only commands that inspect all of them. Every operation
 * has a timeout. A node that fails to respond is disconnected and keeps its error. A command that fails with BUSY is
 * retried for a while, unless it is pipelined. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "base/str.h"
#include "cli/connect/credentials.h"
#include "cli/connect/meta.h"
#include "cluster/topology/topology.h"

struct kw_cli_pool_node {
    const struct kw_topo_node *topo; /* borrowed from the topology */
    unsigned shard;                  /* its shard ID; 0 if its shard has no slots */
    redisContext *link;              /* owned; NULL if the node is unreachable */
    bool stands_in;                  /* a replica that is scanned instead of its primary */
    bool stays_busy;                 /* a script has outlasted one wait, so later commands do not wait for it */
    bool stays_locked;               /* see locked_key.h */
    bool rejects_scan;
    char error[128]; /* why `link` is NULL, or the reply to that SCAN */
};

struct kw_cli_node_pool {
    const struct kw_cli_login *login; /* borrowed */
    struct kw_cli_meta_link *meta;    /* owned; NULL if the user passed a Redis node, or if there is no service */
    char proxy[KW_CLI_ADDRESS_SIZE];  /* without `meta`: the proxy that named the nodes, or "" */
    bool meta_unreachable;            /* without `meta`: there is a service, but it did not respond */
    struct kw_topology *topology;     /* holds a reference */
    struct kw_cli_pool_node *nodes;   /* owned; in topology order */
    unsigned count;
    unsigned shard_count;
    unsigned *primaries;          /* owned; index of each shard's primary, in order of their IDs */
    struct kw_str shard_registry; /* owned; empty if the user passed a Redis node */
    char seed_error[256];         /* why discovery failed, as "ADDRESS: CAUSE" */
};

/*
 * Discovers the cluster from the Redis node at `address`, or from `target` if that is NULL, and connects to
 * its nodes. Returns false after reporting an error. Call kw_cli_node_pool_close either way. `login` is borrowed.
 * With `service_optional`, a proxy names the nodes if the metadata service is unreachable.
 */
bool kw_cli_node_pool_open(struct kw_cli_node_pool *pool, const struct kw_cli_target_options *target,
                           const struct kw_cli_login *login, const char *address, bool service_optional,
                           const char *command);
void kw_cli_node_pool_close(struct kw_cli_node_pool *pool);

/*
 * Sends a command (in hiredis's format) to every connected node in parallel. Returns one reply per node, or NULL for a
 * node that did not respond. Free the array and the replies with kw_cli_node_pool_free_replies.
 */
redisReply **kw_cli_node_pool_broadcast(struct kw_cli_node_pool *pool, const char *format, ...);
void kw_cli_node_pool_free_replies(const struct kw_cli_node_pool *pool, redisReply **replies);

/* Sends a command to one node and waits. Returns the reply, which the caller frees, or NULL if the node is gone. */
redisReply *kw_cli_node_pool_command(struct kw_cli_pool_node *node, const char *format, ...);

/* Does the same for a command that is an array of strings. */
redisReply *kw_cli_node_pool_command_argv(struct kw_cli_pool_node *node, int argc, const char **argv);

/* Runs a query that must wait while the key is locked, as kw_cli_locked_key_query does. */
redisReply *kw_cli_node_pool_query_key(struct kw_cli_pool_node *node, const char *query, struct kw_arg key);

/* Returns the key families that the metadata service has stored, or "". The text is valid until its next call. */
const char *kw_cli_node_pool_families(const struct kw_cli_node_pool *pool);

/*
 * Picks one node per shard for an expensive scan: a connected replica if `replicas` is set and there is one, and
 * otherwise the primary. `nodes` needs one element per shard.
 */
void kw_cli_node_pool_choose(struct kw_cli_node_pool *pool, bool replicas, unsigned *nodes);

/* Returns the index in `primaries` of the shard with this ID, which must exist. */
unsigned kw_cli_node_pool_shard_index(const struct kw_cli_node_pool *pool, unsigned shard);

/* Reports each shard that is missing from the results, because its node has failed. Returns true if there are any. */
bool kw_cli_node_pool_report_unreachable(const struct kw_cli_node_pool *pool);

/* Appends the start of a shell command for a node. */
void kw_cli_node_pool_append_redis_cli(const struct kw_cli_node_pool *pool, unsigned node, struct kw_str *out);

/* Sends the commands queued by redisAppendCommand without waiting for replies. */
void kw_cli_node_pool_flush(struct kw_cli_pool_node *node);
/* Returns the next reply of a pipeline, which the caller frees, or NULL if the node is gone. */
redisReply *kw_cli_node_pool_reply(struct kw_cli_pool_node *node);
