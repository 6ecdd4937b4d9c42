/*
 * --dry-run and Ctrl-C, for every command whose row in the command table has an `interrupted` text. Such a command runs
 * its checks, and calls kw_cli_change before each change. Main thread.
 */
#pragma once

#include "base/base.h"

/* Returns true during a dry run. Lower layers assert with it that a command has not skipped kw_cli_change. */
bool kw_cli_change_is_dry_run(void);

/*
 * Announces the next change. The text completes "Would ...", as in "remove node 10.0.0.1:6379". Returns true if the
 * caller must make the change. In a dry run, prints it instead and returns false, which is not an error.
 */
bool kw_cli_change(const char *fmt, ...) KW_PRINTF(1, 2);

/* Asks the question, and returns true for "y" or "yes". Otherwise, reports that nothing has changed. */
bool kw_cli_change_confirm(const char *fmt, ...) KW_PRINTF(1, 2);

/* From now on, SIGINT and SIGTERM print this message and exit with KW_EXIT_INTERRUPTED. */
void kw_cli_change_on_interrupt(const char *fmt, ...) KW_PRINTF(1, 2);

/*
 * kw_cli_command_run calls these around the command. `interrupted` is borrowed until the process exits. If the command
 * has succeeded in a dry run, kw_cli_change_end_command prints the result, as JSON if `json` is set.
 */
void kw_cli_change_begin_command(const char *interrupted, bool dry_run, bool json);
void kw_cli_change_end_command(bool succeeded);
