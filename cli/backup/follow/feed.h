/*
 * Copies one primary's replication stream into the log, on a thread of its own. It holds about a megabyte. If the disk
 * is slower than the stream, the primary buffers the rest, up to its limit for replicas. Call these on the main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "cli/backup/log/log_writer.h"

struct kw_backup_feed;

/* Takes `link`, whose next byte is the one after `offset`. The strings are copied. */
struct kw_backup_feed *kw_backup_feed_start(struct kw_log_writer *writer, redisContext *link, const char *shard,
                                            const char *replid, int64_t offset);

/* Disconnects, and writes what it has received. NULL is allowed. */
void kw_backup_feed_stop(struct kw_backup_feed *feed);

/* Returns true once the connection is lost, or the log could not be written. */
bool kw_backup_feed_has_failed(const struct kw_backup_feed *feed);

/* Returns the offset up to which it has received the stream. */
int64_t kw_backup_feed_received(struct kw_backup_feed *feed);

/* Writes what it has received, but ends the record at `limit`. Returns the offset up to which the log has the stream.
 */
int64_t kw_backup_feed_flush(struct kw_backup_feed *feed, int64_t limit);
