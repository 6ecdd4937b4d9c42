/*
 * Which slots go where: even shares with as few moves as possible, or a number of slots from one shard to another. The
 * same cluster always gets the same plan. No shard both gives slots and gets some: a SCAN relies on it
 * (proxy/keyspace/scan_cursor.h). Pure.
 */
#ifndef KW_CLUSTER_MIGRATION_REBALANCE_H
#define KW_CLUSTER_MIGRATION_REBALANCE_H

#include "cluster/migration/operation.h"

struct kw_move_shard {
    const char *id; /* of its primary; borrowed */
    struct kw_slot_set slots;
    unsigned count;             /* of `slots` */
    unsigned weight;            /* of its share, beside those of the others, in thousandths; 0: 1000 */
    struct kw_slot_set settled; /* it gives these last: they are together with others */
    bool leaves;                /* it is to have none */
};

enum { KW_WEIGHT_MAX = 1000 * 1000 };

/* Reads "2" or "0.5" as thousandths, KW_WEIGHT_MAX at most. False: it is no such number. */
bool kw_weight_parse(const char *text, size_t len, unsigned *weight);

/* Plans even shares for all shards that stay. `op` is empty before; without legs afterwards: all is well as it is. */
void kw_rebalance(struct kw_move_op *op, const struct kw_move_shard *shards, unsigned count);

/*
 * Plans even shares of what the slots cost: keys, bytes, or time. Slots cannot be divided, and costs change all the
 * time: it is well as long as no shard is further from its share than so many percent of that.
 */
void kw_rebalance_costs(struct kw_move_op *op, const struct kw_move_shard *shards, unsigned count,
                        const uint64_t costs[KW_SLOT_COUNT], unsigned percent);

/* Plans the move of `slots` of them, the highest ones, or of all that there are. Numbered databases move last. */
void kw_reshard(struct kw_move_op *op, const struct kw_move_shard *from, const struct kw_move_shard *to,
                unsigned slots);

#endif
