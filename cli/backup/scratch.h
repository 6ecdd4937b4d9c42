/* A private directory for the temporary files of one command, and the programs that it runs. Main thread. */
#pragma once

#include <limits.h>

#include "base/base.h"

/* The directory of the local cluster that a restore may start. */
#define KW_SCRATCH_CLUSTER "cluster"

/*
 * Creates the directory in $TMPDIR or /var/tmp, unless it exists. Once this process has ended in any way, another one
 * stops that cluster and deletes the directory. Returns false after reporting an error.
 */
bool kw_scratch_create(void);

/* Does that now, if there is a directory, and waits for it. */
void kw_scratch_remove(void);

struct kw_scratch_path {
    char text[PATH_MAX];
} kw_scratch_path(const char *name);

/* Returns the path of this program. */
const char *kw_scratch_own_program(void);

/*
 * Runs a program, and returns true if it succeeds. `log` is a file in the directory that gets its output, and whose end
 * is printed after a failure. If it is NULL, the output goes to standard error. `environment` may be NULL for this one.
 */
bool kw_scratch_run(const char *const argv[], char *const environment[], const char *log);
