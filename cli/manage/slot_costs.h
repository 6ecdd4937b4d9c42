/* What each slot costs its node: keys, bytes or time. For shares that are even in more than the number of slots. */
#ifndef KW_CLI_MANAGE_SLOT_COSTS_H
#define KW_CLI_MANAGE_SLOT_COSTS_H

#include "cli/lib/node_pool.h"

enum kw_cli_cost { KW_CLI_COST_SLOTS, KW_CLI_COST_KEYS, KW_CLI_COST_BYTES, KW_CLI_COST_LOAD, KW_CLI_COSTS };

/*
 * Asks the primaries; for the load it looks for some seconds. Bytes are estimated from a few keys of each slot. False,
 * and reported, when one does not answer. Main thread.
 */
bool kw_cli_slot_costs(struct kw_cli_fleet *fleet, enum kw_cli_cost what, uint64_t costs[KW_SLOT_COUNT]);

#endif
