/* Attaches a cluster to the metadata service. Main thread. */
#pragma once

#include "cli/command/command.h"
#include "cli/connect/meta.h"
#include "cluster/topology/seeds.h"

/* Redis nodes that a command has been given. Pointers are borrowed. */
struct kw_cli_node_list {
    const struct kw_seed *seeds;
    unsigned count;
    const struct kw_cli_login *login;
};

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
