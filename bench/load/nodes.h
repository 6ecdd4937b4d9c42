/*
 * The servers under load: the targets, or in cluster mode the primaries from the first target's slot map. The map is
 * read once at startup, so MOVED counts as an ordinary error.
 */
#pragma once

#include <hiredis/hiredis.h>
#include <stdint.h>

#include "bench/load/options.h"
#include "cluster/slot.h"

struct load_node {
    char host[KW_SEED_HOST_MAX + 1];
    unsigned port;
};

struct load_nodes {
    struct load_node *list; /* owned */
    unsigned count;
    bool cluster;
    uint16_t owner[KW_SLOT_COUNT]; /* node index; only in cluster mode */
};

/* Builds the node list. Exits the process if the cluster is unreachable or a slot has no owner. */
void load_nodes_init(struct load_nodes *nodes, const struct load_addresses *addresses, bool cluster);
void load_nodes_deinit(struct load_nodes *nodes);

/* Sets the database that subsequent load connections select. */
void load_nodes_select(unsigned database);

/* Returns the index of the key's owner in cluster mode, and `fallback` otherwise. */
unsigned load_nodes_for_key(const struct load_nodes *nodes, const char *key, size_t len, unsigned fallback);

/* Opens a blocking hiredis connection for setup. Exits the process on failure. */
redisContext *load_node_connect_blocking(const struct load_node *node);
/* Opens a non-blocking socket with TCP_NODELAY for the load. Exits the process on failure. */
int load_node_connect(const struct load_node *node);
