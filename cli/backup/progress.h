/* The progress of a backup or restore. Main thread. */
#pragma once

#include "base/base.h"

/* The progress of a long step. Set `step` and leave the rest zero. */
struct kw_backup_progress {
    const char *step; /* such as "Downloading"; NULL prints nothing */
    uint64_t printed_ms;
    unsigned printed_percent;
};

/* Prints at most one line per second and per percent, and none in the first second, so short steps stay silent. */
void kw_backup_progress_update(struct kw_backup_progress *progress, uint64_t done_bytes, uint64_t total_bytes);
