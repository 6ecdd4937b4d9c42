/*
 * A connection to one Redis node. Functions report their errors with the node's address, and have a timeout. Main
 * thread.
 */
#pragma once

#include <arpa/inet.h>
#include <hiredis/hiredis.h>

#include "base/str.h"
#include "cli/connect/link.h"
#include "cluster/slot_set.h"
#include "cluster/topology/seeds.h"
#include "cluster/topology/topology.h"

/* Where users set the login for the Redis nodes. */
#define KW_CLI_USER_ENV     "KEYWAY_CLUSTER_USERNAME"
#define KW_CLI_PASSWORD_ENV "KEYWAY_CLUSTER_PASSWORD"
#define KW_CLI_PASSWORD_HINT                                                                                           \
    "'cluster-password' in the credentials file or " KW_CLI_PASSWORD_ENV                                               \
    ", and 'cluster-username' or --username for an ACL user."

struct kw_cli_redis_node {
    redisContext *link;               /* owned */
    redisReply *reply;                /* owned; the last reply of kw_cli_redis_node_text, or NULL */
    char name[KW_SEED_HOST_MAX + 16]; /* "host:port", as the user passed it */
    char host[INET6_ADDRSTRLEN];      /* numeric address of the peer */
    unsigned port;
    unsigned self, bus_port;   /* set by kw_cli_redis_node_topology; `self` is the node's index in its result */
    struct kw_cli_login login; /* its strings are borrowed from the caller that opened the node */
};

/*
 * Fills in the password for the cluster's nodes, and the user unless --username has set it. Returns false after
 * reporting a user without a password.
 */
bool kw_cli_redis_node_complete_login(struct kw_cli_login *login);

/* Connects, with `timeout_ms` for each command. Returns 0, or KW_EUNREACHABLE with nothing to close. */
int kw_cli_redis_node_open(struct kw_cli_redis_node *node, const char *host, unsigned port,
                           const struct kw_cli_login *login, unsigned timeout_ms);
/* Like kw_cli_redis_node_open, for "host:port". Returns KW_EINVALID for an invalid address. */
int kw_cli_redis_node_open_at(struct kw_cli_redis_node *node, const char *address, const struct kw_cli_login *login,
                              unsigned timeout_ms);
void kw_cli_redis_node_close(struct kw_cli_redis_node *node);

/*
 * Returns the string reply to `command`, or NULL after reporting an error. The text is valid until the node is passed
 * to another function in this file.
 */
const char *kw_cli_redis_node_text(struct kw_cli_redis_node *node, const char *command);
/* Returns 1 if the reply to `command` contains `text`, 0 if it does not, or -1 after reporting an error. */
int kw_cli_redis_node_reports(struct kw_cli_redis_node *node, const char *command, const char *text);
/* Sends CLUSTER MEET for `other`, whose topology must have been read. Returns false after reporting an error. */
bool kw_cli_redis_node_meet(const struct kw_cli_redis_node *node, const struct kw_cli_redis_node *other);
/* Returns the error code after kw_cli_redis_node_text fails. A timeout counts as KW_EUNREACHABLE. */
int kw_cli_redis_node_failure(const struct kw_cli_redis_node *node);

enum kw_cli_redis_kind { KW_CLI_REDIS_CLUSTERED, KW_CLI_REDIS_SINGLE, KW_CLI_REDIS_KEYWAY };

/* Detects whether the peer is a cluster node, a standalone server or a Keyway process. Returns 0 or an error. */
int kw_cli_redis_node_kind(struct kw_cli_redis_node *node, enum kw_cli_redis_kind *kind);
/* Returns 0 if the peer is a Redis Cluster node, or an error. */
int kw_cli_redis_node_check(struct kw_cli_redis_node *node);

/* Reports that the peer is a Keyway process instead of a Redis node. Returns KW_EINVALID. */
int kw_cli_redis_node_reject_keyway(const struct kw_cli_redis_node *node);

/*
 * Returns the node's view of its cluster, which the caller owns, or NULL on failure. Appends the CLUSTER NODES
 * output to `text` unless that is NULL. An unusable address is a failure.
 */
struct kw_topology *kw_cli_redis_node_topology(struct kw_cli_redis_node *node, struct kw_str *text);
/* Does the same on a connection of its own, after kw_cli_redis_node_check. */
struct kw_topology *kw_cli_redis_node_read_topology(const struct kw_cli_login *login, const char *address,
                                                    unsigned timeout_ms);

/*
 * Returns the topology according to the node at `address`, which the caller owns, or NULL with the cause in `error`.
 * With `complete`, rejects a view that has unusable addresses.
 */
struct kw_topology *kw_cli_redis_node_fetch_topology(const struct kw_cli_login *login, const char *address,
                                                     unsigned timeout_ms, bool complete,
                                                     char error[KW_CLI_LINK_ERROR_SIZE]);

/* Replaces the host of the node `id` in the output of CLUSTER NODES. */
void kw_cli_redis_node_replace_host(struct kw_str *text, const char *id, const char *host);

/*
 * Restores the settings that the metadata service changed, in memory and, if they were saved there, in the node's
 * configuration file. Returns false after reporting a failure.
 */
bool kw_cli_redis_node_release(const struct kw_cli_redis_node *node);
