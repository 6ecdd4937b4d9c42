/* Advances one source through enum kw_import_phase. Main thread. */
#pragma once

#include "cli/import/state/job.h"

void kw_import_phase_begin(struct kw_import_source *source, enum kw_import_phase phase);
/* Starts all phases again. */
void kw_import_phase_restart(struct kw_import_source *source);
/* Processes one page of the current phase, which must be one that scans. */
void kw_import_phase_scan(struct kw_import_source *source);
/* Instead of running the job, passes the keys of each phase up to `last` to `inspect`. False after failing it. */
bool kw_import_phase_inspect_all(struct kw_import_job *job, enum kw_import_phase last);
/* Returns true if every write that was made before the last phase finished has been sent to the target. */
bool kw_import_phase_is_in_sync(struct kw_import_source *source);
