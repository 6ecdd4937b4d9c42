/* The actions of `keyway-cli node`. Each reports its own errors and returns an enum kw_exit. Main thread. */
#pragma once

#include "cli/connect/cluster.h"
#include "cli/connect/credentials.h"
#include "cli/connect/meta.h"

enum { KW_CLI_NODE_POLL_MS = 25, KW_CLI_NODE_ANSWER_MS = 2000 };

struct kw_cli_node_options {
    struct kw_cli_login login;
    const char *command;    /* for add; its name in error messages */
    const char *address;    /* borrowed from argv, like `replica_of` */
    const char *replica_of; /* for add; NULL adds a primary without slots */
    unsigned timeout_s;
    bool primary_is_planned; /* for add, in a dry run: `replica_of` has not joined the cluster */
    bool yes;                /* for remove; allows removing a shard's last replica */
};

/* The format for kw_cli_change. */
#define KW_CLI_NODE_REMOVAL "remove node %s from the cluster and delete its data"

int kw_cli_node_add(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options);
int kw_cli_node_remove(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options);

/* Returns false, after reporting the error, if a primary runs another product than `name`, that of a new node. */
bool kw_cli_node_check_product(const struct kw_cli_cluster *cluster, const char *address, const char *name);

/* Sleeps before the next poll. After the deadline, reports a timeout waiting for `what` and returns false. */
bool kw_cli_node_wait(uint64_t deadline_ms, const char *address, const char *what);
