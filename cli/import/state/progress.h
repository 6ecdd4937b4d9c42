/* The progress line of a job. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Prints a line of progress, unless it has just done so. */
void kw_import_progress_show(struct kw_import_job *job);
/* Does the same, and adds a sentence about what is taking long to the lines of the next few seconds. */
void kw_import_progress_status(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);
void kw_import_progress_clear(void);

/* Call these around each page of a scan, for the estimate. The first returns true if a new estimate has begun. */
bool kw_import_progress_begin_page(const struct kw_import_source *source);
void kw_import_progress_end_page(const struct kw_import_source *source, struct kw_import_amount page);
