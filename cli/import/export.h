/* `keyway-cli export`. Main thread. */
#pragma once

#include "cli/command/command.h"

/* Continues an import as `export --reverse`, to its source, which accepts `login`. Returns an exit code. */
int kw_cli_export_reverse(struct kw_cli_context *cli, const struct kw_cli_login *login, unsigned share);
