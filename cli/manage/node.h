/* `keyway-cli node`: its subcommands. Each reports its own trouble and returns an enum kw_exit. Main thread. */
#ifndef KW_CLI_MANAGE_NODE_H
#define KW_CLI_MANAGE_NODE_H

#include <stdbool.h>
#include <stdint.h>

#include "cli/lib/credentials.h"
#include "cli/lib/meta_link.h"

enum { KW_CLI_NODE_POLL_MS = 25, KW_CLI_NODE_ANSWER_MS = 2000 };

struct kw_cli_node_options {
    struct kw_cli_login login;
    const char *address;    /* of the node; borrowed from argv, as the next */
    const char *replica_of; /* add; NULL: it becomes a shard of its own, without slots */
    unsigned timeout_s;
    bool yes; /* remove: also the last replica of a shard */
};

int kw_cli_node_add(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options);
int kw_cli_node_remove(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options);

/* The port of the cluster bus, of "id host:port@bus,..." in a node's own line of CLUSTER NODES; 0: not there. */
unsigned kw_cli_node_bus_port(const char *text, const char *id);

/* Waits; false, and reported with what was being waited for, when the time is over. */
bool kw_cli_node_wait(uint64_t deadline_ms, const char *address, const char *what);

#endif
