/* The checks before an import, and its --dry-run. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Set `inspect` to the first, and call the second in the job's `run`. It returns an enum kw_exit. */
void kw_import_preview_page(struct kw_import_key *const *keys, unsigned count);
int kw_import_preview_run(struct kw_import_job *job);
/* Runs the checks that need no scan, and prints a warning for each problem. */
void kw_import_preview_warn(struct kw_import_job *job);
