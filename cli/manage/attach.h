/* Validates a Redis Cluster and attaches it to the metadata service. Main thread. */
#ifndef KW_CLI_MANAGE_ATTACH_H
#define KW_CLI_MANAGE_ATTACH_H

#include "base/str.h"
#include "cli/lib/command.h"

/* Returns true if the command has an argument that is not empty. An empty one is usually an unset shell variable. */
bool kw_cli_attach_has_address(const struct kw_cli_context *cli);

/* Parses the arguments as addresses into *nodes, which the caller frees. Returns the count, or -1 after an error. */
int kw_cli_attach_addresses(const struct kw_cli_context *cli, struct kw_seed **nodes);

/*
 * Attaches the cluster of the first responding node in the command's arguments, and prints its shards. Returns an enum
 * kw_exit. `is_new` is true if the caller has created the cluster, and has run kw_cli_access_check.
 */
int kw_cli_attach_run(const struct kw_cli_context *cli, bool is_new);

/*
 * Enables the settings that are safe only without direct clients, for a cluster that Keyway has created. Keeps existing
 * values, and reports a failure. `spreads_channels` requires the module on every node.
 */
void kw_cli_set_new_cluster_defaults(struct kw_cli_meta_link *link, bool spreads_channels);

/*
 * Checks that one node reports a healthy cluster, and appends its CLUSTER NODES output, with its own address filled in,
 * to `text`. Warns of nodes that this host cannot reach. Returns 0 or an error that was reported. After
 * KW_EUNREACHABLE, the caller can try another node.
 */
int kw_cli_attach_probe(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_str *text);

#endif
