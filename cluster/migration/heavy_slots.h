/*
 * Plans a rebalance for a cluster in which a few slots have much of the memory or load, so that equal numbers of slots
 * would not balance it. Those heavy slots are placed one by one. The others are alike, so the plan only says how many
 * of them each shard gets. Plans are deterministic. No I/O.
 */
#pragma once

#include "cluster/migration/rebalance.h"

enum kw_resource { KW_RESOURCE_MEMORY, KW_RESOURCE_LOAD, KW_RESOURCES };

/* A shard is balanced within this fraction of an equal share. */
#define KW_BALANCE_TOLERANCE 0.15

struct kw_heavy_slot {
    unsigned slot;
    unsigned from, to;           /* indexes of shards; equal if the slot stays */
    double shares[KW_RESOURCES]; /* of the cluster's total, from 0 to 1 */
};

struct kw_heavy_slots {
    struct kw_heavy_slot *list; /* owned; heaviest first */
    unsigned count;
    unsigned *slot_counts; /* owned; how many slots each shard must have before the heavy slots move */
    bool is_needed;        /* equal numbers of slots would leave the shards unbalanced */
};

/*
 * Replaces `plan`, which must be zeroed or hold an earlier plan. A resource whose costs are all 0 is ignored. The slots
 * in `pinned` stay where they are. All shards get equal shares, whatever their weights.
 *
 * A draining shard gives up all of its slots, even pinned ones. The heavy slots must then move first, so that the
 * ordinary ones are all that it has left, and `slot_counts` has the final numbers.
 */
void kw_heavy_slots_plan(struct kw_heavy_slots *plan, const struct kw_rebalance_shard *shards, unsigned count,
                         const struct kw_slot_costs costs[KW_RESOURCES], const struct kw_slot_set *pinned);
void kw_heavy_slots_deinit(struct kw_heavy_slots *plan);

/*
 * Fills the empty `op` with as many of the remaining moves as one migration can contain. Apply it to `shards`, and call
 * this again until it adds nothing.
 */
void kw_heavy_slots_next_migration(struct kw_migration_op *op, const struct kw_heavy_slots *plan,
                                   const struct kw_rebalance_shard *shards);
