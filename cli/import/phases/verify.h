/* Verifies the copy. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Starts the phases that compare. All sources must have reached KW_IMPORT_FOLLOW. */
void kw_import_verify_begin(struct kw_import_job *job, bool repairs);
/* Compares suspects again. Returns true once it has set the verdict. */
bool kw_import_verify_step(struct kw_import_job *job);
/* Prints the verdict. Returns an enum kw_exit. */
int kw_import_verify_report(const struct kw_import_job *job, bool json);
/* These compare `busy` and `unreplicated`, and queue keys that differ. They return true if all are equal. */
bool kw_import_verify_busy(struct kw_import_job *job);
bool kw_import_verify_unreplicated(struct kw_import_job *job);

/* The `run` of a job that only compares. Its `inspect` must be kw_import_suspects_find. Returns an enum kw_exit. */
int kw_import_verify_run(struct kw_import_job *job);
