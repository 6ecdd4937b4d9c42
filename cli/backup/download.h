/* Downloads an RDB file from every primary, by requesting a full synchronization as a replica would. Main thread. */
#pragma once

#include "cli/backup/shards.h"

struct kw_download;

/* Except where noted, these return NULL or false after reporting an error. */

/* Opens a second connection to each of the primaries. */
struct kw_download *kw_download_new(struct kw_backup_shards *shards);
void kw_download_free(struct kw_download *download); /* NULL is allowed; cancels the transfers */

/* Requests the files, and returns once every primary has forked. The primaries must have no child process. */
bool kw_download_start(struct kw_backup_shards *shards, void *ctx); /* `ctx` is the download */

/* Writes each file into the directory under its kw_archive_shard_file name, and syncs it to disk. */
bool kw_download_finish(struct kw_download *download, int dir_fd);
