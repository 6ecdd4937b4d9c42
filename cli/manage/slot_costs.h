/* Measures what each slot costs its shard, for planning a rebalance. `costs` must start zeroed. Main thread. */
#pragma once

#include "cli/connect/cluster.h"
#include "cli/connect/node_pool.h"
#include "cli/manage/migration_size.h"
#include "cluster/migration/rebalance.h"

/* Returns the shards by their lowest slots, with empty ones last. The caller frees them. The IDs are borrowed. */
struct kw_rebalance_shard *kw_cli_slot_costs_shards(const struct kw_cli_cluster *cluster, unsigned *count);

/* Measures the keys of all slots into the zeroed `size`. Returns NULL, or the address of a primary that has failed. */
const char *kw_cli_slot_costs_sizes(struct kw_cli_migration_size *size, const struct kw_cli_cluster *cluster);

struct kw_cli_load_quality {
    double samples;
    bool is_complete; /* there is a proxy, and all of them have responded */
    bool is_idle;     /* there are too few samples, so the costs stay 0 */
};

/* Measures the key accesses of the last minute. Warns of each proxy that does not respond. */
struct kw_cli_load_quality kw_cli_slot_costs_load(struct kw_slot_costs *costs, struct kw_cli_node_pool *pool);

/* Returns the total of these slots, or of all slots if `slots` is NULL. */
uint64_t kw_cli_slot_costs_sum(const struct kw_slot_costs *costs, const struct kw_slot_set *slots);
