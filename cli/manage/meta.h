/* The actions in meta_backup.c. Each reports its own errors and returns an enum kw_exit. Main thread. */
#ifndef KW_CLI_MANAGE_META_H
#define KW_CLI_MANAGE_META_H

#include "cli/lib/command.h"

int kw_cli_meta_backup(struct kw_cli_context *cli);
int kw_cli_meta_restore(struct kw_cli_context *cli);

#endif
