/* Turns a restore point of a log into an ordinary backup, which `keyway-cli restore` then loads. Main thread. */
#pragma once

#include "cli/backup/log/moment.h"
#include "cli/backup/log/timeline.h"
#include "cli/backup/scratch.h"
#include "cli/command/command.h"

/* Set the first three members, and leave the rest zero. Call kw_point_backup_close in any case. */
struct kw_point_backup {
    int64_t until_ms;   /* negative for the latest point */
    const char *server; /* borrowed; the program that replays it, or NULL */
    unsigned timeout_s;

    /* Set by kw_point_backup_find. */
    struct kw_moment_text time;
    char id[17]; /* of the backup; the same for every restore of this point */

    struct kw_scratch_path directory; /* set by kw_point_backup_build */

    /* Private. */
    bool is_open;
    struct kw_timeline timeline;
    struct kw_restore_point point;
};

/* These return false after reporting an error. Neither changes the cluster. */

/* Finds and checks the point. `source` is a directory or an rclone remote. */
bool kw_point_backup_find(struct kw_point_backup *backup, const char *source);
bool kw_point_backup_build(struct kw_point_backup *backup, const struct kw_cli_context *cli);

void kw_point_backup_close(struct kw_point_backup *backup);
