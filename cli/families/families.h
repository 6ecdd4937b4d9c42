/* The action of `keyway-cli families` (command.c) that uses the Redis nodes. Main thread. */
#ifndef KW_CLI_FAMILIES_FAMILIES_H
#define KW_CLI_FAMILIES_FAMILIES_H

#include "cli/lib/command.h"

extern const struct kw_cli_option kw_cli_families_check_options[];

/* Scans cli->pool for keys that break the rules of their families. Returns an enum kw_exit. */
int kw_cli_families_check(struct kw_cli_context *cli);

#endif
