/* Measures the keys, bytes or CPU time of each slot, for rebalancing by a metric other than slot count. */
#ifndef KW_CLI_MANAGE_SLOT_COSTS_H
#define KW_CLI_MANAGE_SLOT_COSTS_H

#include "cli/lib/node_pool.h"

enum kw_cli_cost { KW_CLI_COST_SLOTS, KW_CLI_COST_KEYS, KW_CLI_COST_BYTES, KW_CLI_COST_LOAD, KW_CLI_COSTS };

/*
 * Fills in `costs` from the primaries. Measuring load takes a few seconds, and bytes are estimated from a sample of
 * each slot. Returns false after reporting an error, such as an unreachable primary. Main thread.
 */
bool kw_cli_slot_costs(struct kw_cli_node_pool *pool, enum kw_cli_cost metric, uint64_t costs[KW_SLOT_COUNT]);

#endif
