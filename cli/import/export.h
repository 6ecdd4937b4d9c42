/* Lets an import continue as `keyway-cli export --reverse`. Main thread. */
#pragma once

#include "cli/command/command.h"

/* Exports to the server in the command's first argument, which accepts `login`. Returns an enum kw_exit. */
int kw_cli_export_reverse(struct kw_cli_context *cli, const struct kw_cli_login *login, unsigned share);
