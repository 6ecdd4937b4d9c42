/*
 * Plans which slots to migrate: either an even distribution with as few migrations as possible, or a number of slots
 * from one shard to another. Plans are deterministic. No shard is both a source and a target, which SCAN relies on
 * (proxy/keyspace/scan_cursor.h). No I/O.
 */
#pragma once

#include "cluster/migration/op.h"

struct kw_rebalance_shard {
    const char *id; /* ID of its primary; borrowed */
    struct kw_slot_set slots;
    unsigned count;             /* number of `slots` */
    unsigned weight;            /* relative share in thousandths; 0 means 1000 */
    struct kw_slot_set avoided; /* slots to migrate last */
    bool draining;              /* drain all of its slots */
};

enum { KW_WEIGHT_MAX = 1000 * 1000 };

/* Parses a weight such as "2" or "0.5" into thousandths, up to KW_WEIGHT_MAX. Returns false if it is invalid. */
bool kw_rebalance_parse_weight(const char *text, size_t len, unsigned *weight);

/* Fills the empty `op` with transfers that even out the remaining shards. Adds none if they are balanced. */
void kw_rebalance(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count);

/* What each slot costs its shard, such as keys, bytes or accesses. */
struct kw_slot_costs {
    uint64_t slots[KW_SLOT_COUNT];
    uint64_t sample; /* the cost of one sample if the costs come from a random sample of the traffic; otherwise 0 */
};

/*
 * Like kw_rebalance(), but balances a cost. Costs fluctuate, so nothing is planned while every shard is within
 * `percent` of its share, or within the sampling error. With sampled costs, hot slots move before any others.
 *
 * A shard that receives a large slot cannot pass on others in the same migration. Apply the plan and call this again
 * until it plans nothing. That always happens eventually, because each plan makes the shards more even.
 */
void kw_rebalance_costs(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count,
                        const struct kw_slot_costs *costs, unsigned percent);

/* Changes `shards` as the migration `op` would. */
void kw_rebalance_apply(struct kw_rebalance_shard *shards, unsigned count, const struct kw_migration_op *op);

/* Plans the migration of up to `slots` slots, highest first. Slots of numbered databases move last. */
void kw_rebalance_reshard(struct kw_migration_op *op, const struct kw_rebalance_shard *from,
                          const struct kw_rebalance_shard *to, unsigned slots);
