/* Forms a Redis Cluster from empty nodes (create.c), and attaches a cluster to the metadata service. Main thread. */
#ifndef KW_CLI_MANAGE_ATTACH_H
#define KW_CLI_MANAGE_ATTACH_H

#include <stdbool.h>

#include "cli/command/command.h"
#include "cli/connect/meta_link.h"
#include "cluster/topology/seeds.h"

/* Redis nodes that a command has been given. Pointers are borrowed. */
struct kw_cli_node_list {
    const struct kw_seed *seeds;
    unsigned count;
    const struct kw_cli_login *login;
};

/*
 * Gives the slots to the first `shards` nodes, and makes the others their replicas in turn. Waits up to `reply_ms` for
 * each reply, and until `deadline_ms` for the nodes to meet, but not for 'cluster_state:ok'. Safe to repeat after an
 * interruption. Returns false after reporting an error.
 */
bool kw_cli_form_cluster(const struct kw_cli_node_list *nodes, unsigned shards, unsigned reply_ms,
                         uint64_t deadline_ms);

enum kw_cli_attach_flag {
    KW_CLI_ATTACH_NEW = 1, /* Keyway has created the cluster: skip kw_cli_access_check, and assume no direct clients */
    KW_CLI_ATTACH_QUIET = 2, /* neither wait for the replicas nor print the shards */
};

/* Attaches the cluster of the first node that responds. Returns an enum kw_exit. */
int kw_cli_attach(struct kw_cli_meta_link *link, const struct kw_cli_node_list *nodes, unsigned flags);

/* Returns true if the command has an argument that is not empty. An empty one is usually an unset shell variable. */
bool kw_cli_attach_has_address(const struct kw_cli_context *cli);

/* Parses the arguments as addresses into *nodes, which the caller frees. Returns the count, or -1 after an error. */
int kw_cli_attach_addresses(const struct kw_cli_context *cli, struct kw_seed **nodes);

/*
 * Has every metadata node log in to each of the `count` Redis nodes. Returns false, after reporting why, if a metadata
 * node is rejected or reaches none of them, if a Redis node would lose data at its next start, or if the service has no
 * leader. Prints a warning for commands that a node denies, and for anything that could not be checked. `command` names
 * the keyway-cli command in messages.
 */
bool kw_cli_access_check(struct kw_cli_meta_link *link, const char *command, const struct kw_seed *nodes,
                         unsigned count);

#endif
