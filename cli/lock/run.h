/* The parts of `keyway-cli lock run`, for the table of lock actions. Main thread. */
#ifndef KW_CLI_LOCK_RUN_H
#define KW_CLI_LOCK_RUN_H

#include "cli/lib/command.h"

extern const struct kw_cli_option kw_cli_lock_run_options[];

/* Returns false after reporting a usage error. */
bool kw_cli_lock_run_check(struct kw_cli_context *cli);

/* Returns the exit status of the command, or one of those in the help. */
int kw_cli_lock_run(struct kw_cli_context *cli);

#endif
