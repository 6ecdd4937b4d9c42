/*
 * Copies the log to another site in the background, with rclone or with the operator's command. The file `uploaded`
 * in the log's directory has the progress, so that a new process deletes no segment before its upload. Main thread.
 */
#pragma once

#include <sys/types.h>

#include "cli/backup/log/log_writer.h"

/* One child process at a time. */
struct kw_upload_lane {
    pid_t pid;           /* 0 while idle */
    struct kw_str bases; /* owned; the names that await their upload, one per line */
    size_t sent_bytes;   /* how much of `bases` the process has */
    uint64_t failed_ms;
};

/* Set the first three members, and leave the rest zero. Without a command or a remote, nothing is uploaded. */
struct kw_upload {
    struct kw_log_writer *writer; /* borrowed */
    const char *command, *remote; /* borrowed; at most one is set */

    int64_t segment;  /* the remote has all segments up to this one */
    int64_t point_ms; /* the last restore point in them, or 0 */

    /* Private. The second lane takes what no recent restore point must wait for: renewed bases, and deletions. */
    struct kw_upload_lane urgent, background;
    int64_t sent_segment, sent_point_ms;
    enum { KW_UPLOAD_NO_DELETION, KW_UPLOAD_DELETES_NEXT, KW_UPLOAD_DELETING, KW_UPLOAD_DELETED } deletion;
};

/* Returns false after reporting an error. */
bool kw_upload_init(struct kw_upload *upload);
/* Uploads the rest if that takes at most `wait_ms`, and stops the processes. */
void kw_upload_deinit(struct kw_upload *upload, unsigned wait_ms);

bool kw_upload_is_enabled(const struct kw_upload *upload);

void kw_upload_add_base(struct kw_upload *upload, const char *file, bool is_renewal);

/* Collects the processes that have ended, and starts the next ones. */
void kw_upload_tend(struct kw_upload *upload);

/* Returns true if the remote has this segment, all earlier ones and their bases, or if there is no remote. */
bool kw_upload_has_segment(const struct kw_upload *upload, int64_t number);

/* Deletes files, one per line, from an rclone remote. Repeat the call with the same files until it returns true. */
bool kw_upload_delete(struct kw_upload *upload, const struct kw_str *files);
