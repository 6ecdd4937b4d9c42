/* Looking at a Redis Cluster before it is attached. Main thread. */
#ifndef KW_CLI_MANAGE_ATTACH_H
#define KW_CLI_MANAGE_ATTACH_H

#include "base/str.h"
#include "cli/lib/command.h"

/* Returns true if the command has an argument that is not empty. An empty one is usually an unset shell variable. */
bool kw_cli_attach_has_address(const struct kw_cli_context *cli);

/* Parses the command's arguments as node addresses. Returns the count, or -1 after reporting an error. The caller frees
 * *nodes. */
int kw_cli_attach_addresses(const struct kw_cli_context *cli, struct kw_seed **nodes);

/*
 * Attaches the cluster of the first responding node in the command's arguments, and prints its shards. Returns an enum
 * kw_exit. `access_checked` is true if the caller has already run kw_cli_access_check.
 */
int kw_cli_attach_run(const struct kw_cli_context *cli, bool access_checked);

/*
 * Asks one node whether its cluster is complete. If so `text` (own) becomes its CLUSTER NODES text, with the node's own
 * address filled in; warns of nodes that cannot be reached from here. Returns 0; KW_EUNREACHABLE when this node does
 * not answer, so that another may be asked; any other error is the cluster's. Reported.
 */
int kw_cli_attach_probe(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_str *text);

#endif
