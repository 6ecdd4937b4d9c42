/* `keyway-cli failover offline`. */
#pragma once

#include "cli/command/command.h"

/* Promotes the replica at the address in the first argument. Returns an enum kw_exit. */
int kw_cli_offline_failover_run(struct kw_cli_context *cli);
