/* Tells whether an automatic failover of a shard keeps its durable writes, or why it does not. No I/O; thread-safe. */
#pragma once

#include "cluster/durability.h"
#include "cluster/nodes/node_info.h"
#include "cluster/topology/topology.h"

enum kw_protection {
    KW_PROTECTION_PROTECTED,
    KW_PROTECTION_NO_REPLICA,   /* no replica is in sync, so writes have one copy */
    KW_PROTECTION_NO_MODULE,    /* on the primary */
    KW_PROTECTION_NOT_ATTACHED, /* the nodes elect a successor themselves, whichever writes it has */
    KW_PROTECTION_OFF,          /* the proxy's setting waits for no replica */
    KW_PROTECTION_UNKNOWN,      /* the primary has not replied */
    KW_PROTECTION_COUNT,
};

/* Returns a static word for INFO and the metrics. */
const char *kw_protection_name(enum kw_protection protection);

/* Judges the shard of the node with the index `primary`. `info` is that node's, or NULL if it has not replied. */
enum kw_protection kw_protection_of_shard(struct kw_durability setting, const struct kw_topology *topology,
                                          unsigned primary, const struct kw_node_info *info);
