/* The pipeline of writes to the target. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Queues one command in RESP for the key's copy. It may flush, unless another write must follow this `kind`. */
void kw_import_pipeline_write(struct kw_import_key *key, enum kw_import_write_kind kind, const char *command,
                              size_t len);
/* Waits for the replies to all writes. Call it before sending anything else on one of the job's `targets`. */
void kw_import_pipeline_flush(struct kw_import_job *job);
