/* Saves a primary's snapshot as a compressed base of the log, on a thread of its own. Call these on the main thread. */
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "cli/backup/follow/sync_link.h"
#include "cli/backup/log/segment.h"

struct kw_base_download {
    struct kw_segment_file file;
    atomic_bool is_done;

    /* Valid once it is done. */
    char error[KW_SYNC_LINK_TEXT_SIZE]; /* "" if the file is complete and synced */
    char replid[41];
    int64_t offset, plain_bytes, stored_bytes;

    /* Private. */
    redisContext *link; /* owned */
    int dir_fd;
    pthread_t thread;
};

/* Takes `link`, which has requested a full synchronization. */
struct kw_base_download *kw_base_download_start(redisContext *link, int dir_fd, struct kw_segment_file file);

/* Cancels it if necessary. Deletes the file unless `keeps_file` is set. NULL is allowed. */
void kw_base_download_free(struct kw_base_download *download, bool keeps_file);
