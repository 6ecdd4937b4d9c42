/*
 * Stable shard IDs. Redis Cluster does not number its shards, so the metadata service keeps a registry of the shard
 * that each node last belonged to, and updates it with every slot map. Proxies and keyway-cli apply the same rules to
 * that registry and their own topology. Without a registry, shards are numbered from 1 in the order of their lowest
 * slots. See docs/internals/metadata.md. No I/O; thread-safe.
 *
 * The replicated state machine depends on these rules, so changing them needs a new format level.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/topology/topology.h"

/* Key of the registry in the table "cluster". */
#define KW_SHARD_REGISTRY_KEY "shards"

struct kw_shard_node {
    const char *id;    /* borrowed */
    int primary_index; /* its own index for a primary; -1 if unknown */
};

struct kw_shard_layout {
    const struct kw_shard_node *nodes; /* sorted by ID */
    unsigned node_count;
    const int16_t *owner; /* for each slot, the index of a primary, or -1 */
};

/*
 * Returns each node's shard ID, by node index; the caller frees the array. A node gets 0 if its primary is unknown or
 * has never owned a slot. `registry` is untrusted and may be empty. Appends the new registry to `updated`, unless that
 * is NULL.
 */
unsigned *kw_shard_ids_assign(const struct kw_shard_layout *layout, struct kw_arg registry, struct kw_str *updated);

/* Like kw_shard_ids_assign(), but takes a topology and does not update the registry. */
unsigned *kw_shard_ids_of_topology(const struct kw_topology *topo, struct kw_arg registry);

/* Returns the index of the primary that owns slots and has the lowest shard ID above `after`, or -1. */
int kw_shard_ids_next_primary(const struct kw_topology *topo, const unsigned *shard_ids, unsigned after);
