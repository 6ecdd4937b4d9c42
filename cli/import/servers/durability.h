/* Checks that the job's writes have reached the target and its replicas. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Waits until every primary of the target responds. Returns false after failing the job. */
bool kw_import_durability_await_target(struct kw_import_job *job);
/* Sets `needs_rescan` if the target may have lost writes. Returns false if that, or its state, is unknown. */
bool kw_import_durability_check_history(struct kw_import_job *job);
/* Waits up to `ms` until the target's replicas have every write, but not for an offline one. True if they all do. */
bool kw_import_durability_is_replicated(struct kw_import_job *job, unsigned ms);
/* Does the same after copying the functions. */
bool kw_import_durability_confirm(struct kw_import_job *job, unsigned ms);

/* Checks once whether writes without a reply can still run, and shows what to wait for. True if none can. */
bool kw_import_durability_resolve_doubt(struct kw_import_job *job);
