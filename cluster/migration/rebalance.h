/*
 * Plans which slots to migrate: either an even distribution with as few migrations as possible, or a number of slots
 * from one shard to another. Plans are deterministic. No shard is both a source and a target, which SCAN relies on
 * (proxy/keyspace/scan_cursor.h). No I/O.
 */
#ifndef KW_CLUSTER_MIGRATION_REBALANCE_H
#define KW_CLUSTER_MIGRATION_REBALANCE_H

#include "cluster/migration/operation.h"

struct kw_rebalance_shard {
    const char *id; /* ID of its primary; borrowed */
    struct kw_slot_set slots;
    unsigned count;               /* number of `slots` */
    unsigned weight;              /* relative share in thousandths; 0 means 1000 */
    struct kw_slot_set colocated; /* co-located slots, which are migrated last */
    bool draining;                /* drain all of its slots */
};

enum { KW_WEIGHT_MAX = 1000 * 1000 };

/* Parses a weight such as "2" or "0.5" into thousandths, up to KW_WEIGHT_MAX. Returns false if it is invalid. */
bool kw_weight_parse(const char *text, size_t len, unsigned *weight);

/* Fills the empty `op` with transfers that even out the remaining shards. Adds none if they are balanced. */
void kw_rebalance(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count);

/*
 * Like kw_rebalance(), but balances a per-slot cost such as keys, bytes or time. Slots are indivisible and costs
 * fluctuate, so nothing is planned while every shard is within `percent` of its share.
 */
void kw_rebalance_costs(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count,
                        const uint64_t costs[KW_SLOT_COUNT], unsigned percent);

/* Plans the migration of up to `slots` slots, highest first. Slots of numbered databases move last. */
void kw_reshard(struct kw_migration_op *op, const struct kw_rebalance_shard *from, const struct kw_rebalance_shard *to,
                unsigned slots);

#endif
