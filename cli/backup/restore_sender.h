/*
 * Streams commands to one node with bounded memory. While the node works on one batch, the caller fills the next one.
 * A large command is sent in parts. Errors are sticky: the first one is reported, and later calls do nothing. Main
 * thread.
 */
#pragma once

#include "base/arg.h"
#include "cli/backup/rdb.h"
#include "cli/backup/shards.h"

/* Set `shards` and `node`, and leave the rest zero. */
struct kw_restore_sender {
    struct kw_backup_shards *shards;      /* borrowed; a rejection postpones its attempt, and is not reported */
    const struct kw_cli_redis_node *node; /* borrowed */
    struct kw_str out;                    /* owned; unsent RESP, to which the caller may append short pieces */
    bool failed;
    bool rejected; /* not an error, so later commands may have run; the caller resets it */

    /* Private. For messages, these have the start of the key of each complete command. */
    struct kw_str unsent_keys, sent_keys;
    bool is_partly_sent;        /* the current command */
    uint64_t unconfirmed_bytes; /* sent since the replicas last caught up */
};

void kw_restore_sender_deinit(struct kw_restore_sender *sender);

/* Appends part of a command to the kw_restore_sender in `ctx`, and sends the batch if it is full. A kw_rdb_sink. */
void kw_restore_sender_write(void *ctx, const void *bytes, size_t len);

/* Marks the end of a command. `key` is for messages. */
void kw_restore_sender_end_command(struct kw_restore_sender *sender, struct kw_arg key);

/* Waits for the replies to the previous batch, and sends the current one. */
void kw_restore_sender_flush(struct kw_restore_sender *sender);

/*
 * Waits for all replies, and then for up to `replica_ms` until the connected replicas have the writes. Returns false if
 * they do not, or after an error.
 */
bool kw_restore_sender_finish(struct kw_restore_sender *sender, unsigned replica_ms);

/*
 * Finishes a restore, once the in-sync replicas have it. Others that lag only cause a message. Returns false after an
 * error, or after postponing the attempt.
 */
bool kw_restore_sender_confirm(struct kw_restore_sender *sender);
