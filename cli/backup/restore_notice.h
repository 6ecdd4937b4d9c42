/*
 * Tells the proxies that a full restore is in progress, so that they reply LOADING instead of serving partial data.
 * cluster/restore.h describes the record and the marker. The functions return false after reporting an error.
 */
#pragma once

#include "cli/backup/shards.h"

/* Writes the record, with the ID of the backup. */
bool kw_restore_notice_record(struct kw_cli_context *cli, const char *id);

/* Writes the marker on the open shards. With `may_be_full`, skips those that are out of memory. May postpone. */
bool kw_restore_notice_mark(struct kw_backup_shards *shards, bool may_be_full);

/* Writes the marker and the record, and waits until no proxy serves the data. Requires open shards. */
bool kw_restore_notice_post(struct kw_backup_shards *shards, const char *id);

/* Removes the marker from the open shards and then the record, and waits briefly until the proxies serve again. */
bool kw_restore_notice_withdraw(struct kw_backup_shards *shards);
