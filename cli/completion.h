/* Completion for shells, made from the table of subcommands. Main thread. */
#ifndef KW_CLI_COMPLETION_H
#define KW_CLI_COMPLETION_H

#include <stddef.h>

#include "cli/lib/command.h"

/* `keyway-cli completion SHELL`: prints the script. Returns an enum kw_exit. */
int kw_cli_completion_run(const struct kw_cli_command *commands, size_t count, int argc, char **argv);

#endif
