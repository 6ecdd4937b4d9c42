/* What `keyway-cli backup follow` tells the rest of the cluster about itself. No I/O. */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/* It announces this as its IP address, so that a primary's INFO tells it apart from an export or a backup. */
#define KW_BACKUP_LOG_ADDRESS "keyway-backup-log"

/*
 * Its record in the `families` table, a JSON object. Times are in Unix milliseconds, on the follower's clock.
 *
 *   log, owner   the ID of the log, and of the directory that has it
 *   host         where the follower runs
 *   started      when the log got its first follower, or its upload
 *   updated      when the record was written, or 0 once the follower has stopped
 *   point        the last restore point on its disk, or 0
 *   uploaded     the last uploaded one, or 0; missing if it uploads nothing
 *   gap          when it last found that writes are missing from the log, or 0
 *   obstacle     why it makes no restore points, or ""
 */
#define KW_BACKUP_LOG_KEY "backup-log"

enum {
    KW_BACKUP_LOG_REPORT_MS = 5 * 1000,  /* how often it writes the record */
    KW_BACKUP_LOG_SILENT_MS = 15 * 1000, /* after this, it counts as dead, and another one may start */
};

/* Each age is in seconds, or -1 if it does not apply. Before the first point or upload, it counts from `started`. */
struct kw_backup_log_ages {
    long long point_s, upload_s, gap_s;
};

/* `record` is empty if the cluster has no log. */
struct kw_backup_log_ages kw_backup_log_ages(struct kw_arg record, int64_t now_ms);

enum kw_backup_log_state { KW_BACKUP_LOG_FINE, KW_BACKUP_LOG_HAD_GAP, KW_BACKUP_LOG_BEHIND };

/* Appends a warning, with its impact and its fix, unless the log is fine. */
enum kw_backup_log_state kw_backup_log_warn(struct kw_arg record, int64_t now_ms, struct kw_str *out);
