/* Prints the progress of a long step: at most one line per second, and one per percent. Main thread. */
#ifndef KW_CLI_BACKUP_PROGRESS_H
#define KW_CLI_BACKUP_PROGRESS_H

#include <stdint.h>

/* Set `step` and leave the rest zero. */
struct kw_progress {
    const char *step; /* such as "Downloading" */
    uint64_t printed_ms;
    unsigned printed_percent;
};

/* Prints nothing during the first second, so short steps stay silent. */
void kw_progress_update(struct kw_progress *progress, uint64_t done_bytes, uint64_t total_bytes);

#endif
