/* Deletes the segments and bases that no restore point of the retention period needs. Main thread. */
#pragma once

#include "cli/backup/follow/upload.h"

/* Set the first three members, and leave the rest zero. */
struct kw_retention {
    struct kw_log_writer *writer; /* borrowed */
    struct kw_upload *upload;     /* borrowed */
    int64_t keep_ms;

    /* Private. */
    int64_t examined;     /* the last segment that is known to have started before the period */
    int64_t first_needed; /* by the restore points since then */
    int64_t first_kept;   /* everything before it is deleted, or is in `doomed` */
    struct kw_str doomed; /* owned; file names, one per line */
};

/* Call it after kw_upload_tend. Does a bounded amount of work, except when it deletes. */
void kw_retention_tend(struct kw_retention *retention);
void kw_retention_deinit(struct kw_retention *retention);

/* Deletes the unfinished bases of an earlier process. Call it before the first download. */
void kw_retention_remove_unfinished(struct kw_log_writer *writer);
