/* Recovers from lost connections and failovers. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* If the job has failed and lost its target or a source, waits for that server or its successor. Clears the error. */
void kw_import_reconnect(struct kw_import_job *job);
