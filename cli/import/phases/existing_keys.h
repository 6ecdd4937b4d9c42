/* The keys that the target has before the job. These functions may fail the job. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Returns false if the job must not write to its claimed databases. Changes nothing, except for `checked_target`. */
bool kw_import_existing_keys_check(struct kw_import_job *job);
/* With `flushes_target`, lists what would be deleted. Unless it is a dry run, also asks for a confirmation. */
bool kw_import_existing_keys_confirm_deletion(struct kw_import_job *job);
/* With `flushes_target`, empties the claimed databases. */
void kw_import_existing_keys_delete(struct kw_import_job *job);
/* Warns of the other databases with keys, if the job would have copied them. */
void kw_import_existing_keys_report_unclaimed(struct kw_import_job *job);
