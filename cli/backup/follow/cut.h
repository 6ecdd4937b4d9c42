/* Has all primaries note their replication offsets at one instant (module/cut/cut.h). Main thread. */
#pragma once

#include "cli/backup/follow/followed_shard.h"

/* Start with zeros. */
struct kw_backup_cut {
    int64_t lead_us;                 /* how far ahead the instant is; it grows while requests arrive late */
    char obstacle[KW_CLI_TEXT_SIZE]; /* why the last cut has failed, as a clause */
};

/* Returns the head of a "point" record, or NULL. Shards with an obstacle are left out, if their slots allow that. */
json_t *kw_backup_cut_make(struct kw_backup_cut *cut, struct kw_followed_shard *shards, size_t count);
