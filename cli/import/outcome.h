/* Reports how a job or a request has ended. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Reports the outcome of an import or export. Set the job's `keys` first. Returns an enum kw_exit. */
int kw_import_outcome_report(struct kw_import_job *job);
/* Lists the keys that cannot be copied. */
void kw_import_outcome_report_rejected(const struct kw_import_job *job);
/* Reports `request_error` of a job that keeps running, also to the process that made the request. */
void kw_import_outcome_report_failed_request(struct kw_import_job *job);
