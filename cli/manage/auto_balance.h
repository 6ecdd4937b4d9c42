/* The default rebalance, for `keyway-cli shard add`, `shard remove` and `rebalance`. Main thread. */
#pragma once

#include "cli/command/command.h"

/*
 * Evens out the slots, and also the memory and load if slots alone would not. Says what cannot be spread, which is not
 * a failure. Reads `cli->cluster` again, and may open `cli->pool`. Reports errors, and returns an enum kw_exit.
 */
int kw_cli_auto_balance(struct kw_cli_context *cli);
/* Does the same, but leaves no slots on the shard of this primary. `primary_id` must not point into `cli->cluster`. */
int kw_cli_auto_balance_without(struct kw_cli_context *cli, const char *primary_id);
