/* Rebuilds one shard at a restore point, in a temporary Redis server without the module. Main thread. */
#pragma once

#include <hiredis/hiredis.h>
#include <sys/types.h>

#include "cli/backup/log/timeline.h"
#include "cli/backup/progress.h"

/* What the replays of one restore share. */
struct kw_replay_job {
    const struct kw_timeline *timeline;
    const struct kw_restore_point *point;
    const char *program;   /* the server */
    const char *directory; /* in which it runs, and saves its RDB file */
    struct kw_backup_progress progress;
    uint64_t done_bytes, total_bytes;
};

/* Start with zeros, and call kw_replay_stop in any case. */
struct kw_replay {
    pid_t pid;
    redisContext *link; /* owned; to the server, which is a primary once the replay has finished */
};

/* Returns the bytes that a replay of this element of the point's "shards" sends. */
uint64_t kw_replay_bytes(const struct kw_restore_point *point, const json_t *cut);

/* Starts a server, and replays that shard. SAVE then writes `file`. Returns false after reporting an error. */
bool kw_replay_run(struct kw_replay *replay, struct kw_replay_job *job, const json_t *cut, const char *file);
void kw_replay_stop(struct kw_replay *replay);
