/*
 * Keeps one shard's stream and base in the log, through failovers, lost connections and gaps. The positions in the log
 * are its only lasting state, so a new process continues like one that has only lost its connection. Main thread.
 */
#pragma once

#include "cli/backup/follow/base_download.h"
#include "cli/backup/follow/feed.h"
#include "cli/backup/follow/upload.h"
#include "cli/lib/format.h"

/* What all shards share. */
struct kw_followed_shard_context {
    struct kw_log_writer *writer;     /* borrowed */
    struct kw_upload *upload;         /* borrowed */
    const struct kw_cli_login *login; /* borrowed */
    int64_t base_every_ms;
    unsigned downloads; /* in progress */
    bool must_exit;     /* an error was reported that no retry can fix */
};

/* Set `number`, and leave the rest zero. */
struct kw_followed_shard {
    char number[24];
    char address[KW_CLI_ADDRESS_SIZE];
    redisContext *control;           /* owned; NULL while disconnected */
    struct kw_backup_feed *feed;     /* owned; likewise */
    char replid[41];                 /* of the feed */
    int64_t migrations;              /* the primary's count of atomic migration events */
    char obstacle[KW_CLI_TEXT_SIZE]; /* why it cannot be part of a restore point, as a clause, or "" */

    /* Private. */
    struct kw_base_download *download; /* owned */
    json_t *base;                      /* owned; the head of that download's record */
    int64_t base_min_offset;
    uint64_t base_requested_ms, base_delay_ms, backlog_requested_ms;
};

/* Disconnects if the shard has another primary now. */
void kw_followed_shard_set_address(struct kw_followed_shard *shard, struct kw_followed_shard_context *context,
                                   const char *address);

/* Takes the next steps, and sets `obstacle`. Call it about once per second. */
void kw_followed_shard_tend(struct kw_followed_shard *shard, struct kw_followed_shard_context *context);

/* Closes its connections, and cancels its download. */
void kw_followed_shard_close(struct kw_followed_shard *shard, struct kw_followed_shard_context *context);

/* Returns true if the node with this INFO replication has, or has had, this replication ID. */
bool kw_followed_shard_has_history(const char *info, const char *replid);
