/*
 * All Redis nodes of a cluster at once, each with a connection of its own: for commands that look at the whole. They
 * only read. Every wait is bounded; a node that does not answer is left out from then on, and says why. Main thread.
 */
#ifndef KW_CLI_LIB_NODE_POOL_H
#define KW_CLI_LIB_NODE_POOL_H

#include <hiredis/hiredis.h>

#include "cli/lib/meta_link.h"
#include "cli/lib/redis_node.h"
#include "cluster/topology/topology.h"

/* Which cluster: the one that the metadata service has, or that of a Redis node that was named. */
struct kw_cli_fleet_target {
    struct kw_cli_meta_target meta;
    struct kw_cli_login login;
    const char *address; /* "host:port" of the Redis node; borrowed from argv, NULL: ask the metadata service */
    bool json;
};

enum { KW_CLI_FLEET_OPT_USER = KW_CLI_META_OPT_LAST + 1, KW_CLI_FLEET_OPT_JSON, KW_CLI_FLEET_OPT_LAST };

/* Rows for the table of options of such a command. */
#define KW_CLI_FLEET_OPTIONS                                                                                           \
    {"json", NULL, "Print output as JSON", KW_CLI_FLEET_OPT_JSON, 0}, KW_CLI_LOGIN_OPTION(KW_CLI_FLEET_OPT_USER),      \
        KW_CLI_META_OPTIONS

/* One more row, for those that ask proxies, too. */
#define KW_CLI_PROXY_OPTION(id, only)                                                                                  \
    { "proxy", "HOST:PORT", "Query only this proxy (default: all proxies known to the metadata service)", id, only }

struct kw_cli_fleet_node {
    const struct kw_topo_node *at; /* ref, of the topology */
    unsigned shard;                /* its number in `keyway-cli status`, from 1; 0: it has no part in any slot */
    redisContext *link;            /* own; NULL: it does not answer */
    char error[128];               /* why not */
};

struct kw_cli_fleet {
    struct kw_cli_fleet_target *target; /* ref */
    struct kw_cli_meta_link *meta;      /* own; NULL: a Redis node was named */
    struct kw_topology *topology;       /* own reference */
    struct kw_cli_fleet_node *nodes;    /* own; in the order of the topology */
    unsigned count;
    unsigned shard_count;
    unsigned *primaries; /* own; of each shard, by its number less 1: the index of its primary */
};

/*
 * Takes an option, or the word that names a Redis node. False: it is none of these, and reported where it is a word too
 * many.
 */
bool kw_cli_fleet_target_take(struct kw_cli_fleet_target *target, int id, const char *value);

/*
 * Finds the cluster and connects to its nodes. False, and reported, when nobody tells what it is; kw_cli_fleet_close
 * frees in either case. `target` stays borrowed.
 */
bool kw_cli_fleet_open(struct kw_cli_fleet *fleet, struct kw_cli_fleet_target *target, const char *what);
void kw_cli_fleet_close(struct kw_cli_fleet *fleet);

/*
 * Sends a command to every node that answers, and collects the replies: one a node, to be freed, NULL where there is
 * none. All nodes work on it at the same time.
 */
void kw_cli_fleet_ask(struct kw_cli_fleet *fleet, const char *command, redisReply **replies);
void kw_cli_fleet_free(const struct kw_cli_fleet *fleet, redisReply **replies);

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
