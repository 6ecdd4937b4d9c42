/* Forks all primaries at one point in time, while their writes are paused. Main thread. */
#pragma once

#include "cli/backup/shards.h"

struct kw_backup_pause {
    bool between_transactions; /* choose a point at which no cross-slot transaction is in progress */
    bool (*fork)(struct kw_backup_shards *shards, void *ctx); /* returns once every primary has forked */
    void *ctx;
    uint64_t held_ms; /* result: how long writes were paused */
};

/* Returns true if `info`, the persistence section of INFO, shows no child process. Redis runs one at a time. */
bool kw_backup_pause_can_fork(const char *info);

/* Makes one attempt on open shards. Returns false after reporting an error or calling kw_backup_shards_postpone. */
bool kw_backup_pause_and_fork(struct kw_backup_shards *shards, struct kw_backup_pause *pause);
