/* Lets the commands that read a backup or a log take an rclone remote, such as s3:bucket/keyway. Main thread. */
#pragma once

#include "base/base.h"

/* Returns true for "NAME:PATH", unless a local file has that name. */
bool kw_backup_remote_is_one(const char *source);

enum kw_backup_remote_files {
    KW_REMOTE_BACKUP,   /* the files of one backup */
    KW_REMOTE_LOG,      /* those of a log */
    KW_REMOTE_SEGMENTS, /* the same without the bases */
    KW_REMOTE_CONTENTS, /* the segments, and the manifests of the backups in it and in its subdirectories */
    KW_REMOTE_EITHER,   /* a backup or a log */
};

/*
 * Returns a local directory with these files: `source` itself, or a copy in the scratch directory. Returns NULL after
 * reporting an error. The result is valid until the next call.
 */
const char *kw_backup_remote_fetch(const char *source, enum kw_backup_remote_files files);
