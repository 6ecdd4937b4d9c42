/* The actions of `keyway-cli families` (command.c) that use the Redis nodes. They return an enum kw_exit. Main thread.
 */
#ifndef KW_CLI_FAMILIES_FAMILIES_H
#define KW_CLI_FAMILIES_FAMILIES_H

#include "cli/lib/command.h"

extern const struct kw_cli_option kw_cli_families_check_options[];

/* Scans cli->pool for keys that break the rules of their families. */
int kw_cli_families_check(struct kw_cli_context *cli);

/*
 * Applies the family in cli->args, or deletes it if only its name is given, and renames its keys. `share` is the
 * percentage of each primary's time to use. If no key can be affected, changes nothing and sets `*migrated` to false.
 */
int kw_cli_families_migrate(struct kw_cli_context *cli, unsigned share, bool *migrated);

/* Ends an unfinished migration. */
int kw_cli_families_cancel(struct kw_cli_context *cli, unsigned share);

#endif
