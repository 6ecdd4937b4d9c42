/* Measures the keys, bytes or load of each slot, for rebalancing by a metric other than slot count. */
#ifndef KW_CLI_MANAGE_SLOT_COSTS_H
#define KW_CLI_MANAGE_SLOT_COSTS_H

#include "cli/lib/node_pool.h"
#include "cluster/migration/rebalance.h"

enum kw_cli_cost { KW_CLI_COST_SLOTS, KW_CLI_COST_KEYS, KW_CLI_COST_BYTES, KW_CLI_COST_LOAD, KW_CLI_COSTS };

/*
 * Fills in `costs`. Load is the rate of key accesses in the last minute, and bytes are estimated from a few keys of
 * each slot. Returns false after reporting an error, such as an unreachable primary or proxy. Main thread.
 */
bool kw_cli_slot_costs(struct kw_cli_node_pool *pool, enum kw_cli_cost metric, struct kw_slot_costs *costs);

#endif
