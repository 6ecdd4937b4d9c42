/* Runs the job of an import or export. runner.c has an overview. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/*
 * Connects to the primaries of `topology`, or to the standalone server at `address` if that is NULL, and calls `run`.
 * Returns an enum kw_exit.
 */
int kw_import_runner_execute(const struct kw_import_options *options, struct kw_topology *topology, const char *address,
                             int (*run)(struct kw_import_job *job));
/* Validates the command line, and completes the `login` for the server outside the cluster. False after an error. */
bool kw_import_runner_check_options(const struct kw_import_options *options, struct kw_cli_login *login);

/* Copies and shows progress until the job cuts over, fails, is interrupted, or is complete with `no_follow`. */
void kw_import_runner_loop(struct kw_import_job *job);
