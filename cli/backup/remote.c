/* rclone finds its own configuration, in its file or in RCLONE_* variables. */
#include "cli/backup/remote.h"

#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/backup/scratch.h"
#include "cli/lib/report.h"

#define BACKUP   "manifest.json,metadata,shard-*.rdb"
#define SEGMENTS "stream-*.seg,stream-*.open"
#define BASES    "base-*.zst"

static const char *const filters[] = {
    [KW_REMOTE_BACKUP] = "--include=/{" BACKUP "}",
    [KW_REMOTE_LOG] = "--include=/{" SEGMENTS "," BASES "}",
    [KW_REMOTE_SEGMENTS] = "--include=/{" SEGMENTS "}",
    [KW_REMOTE_CONTENTS] = "--include=/{" SEGMENTS ",manifest.json,*/manifest.json}",
    [KW_REMOTE_EITHER] = "--include=/{" BACKUP "," SEGMENTS "," BASES "}",
};

bool kw_backup_remote_is_one(const char *source) {
    return source[strcspn(source, ":/")] == ':' && strstr(source, "://") == NULL && access(source, F_OK) != 0;
}

const char *kw_backup_remote_fetch(const char *source, enum kw_backup_remote_files files) {
    static struct kw_scratch_path copy;
    if (!kw_backup_remote_is_one(source)) return source;
    if (!kw_scratch_create()) return NULL;
    copy = kw_scratch_path("download");
    if (mkdir(copy.text, 0700) != 0) return KW_FAIL(NULL, "Cannot create '%s': %s.", copy.text, strerror(errno));
    /* Segments are small and many. */
    const char *const argv[] = {"rclone",
                                "copy",
                                filters[files],
                                "--max-depth=2",
                                "--transfers=16",
                                "--stats=5s",
                                "--stats-one-line",
                                isatty(STDERR_FILENO) == 1 ? "--stats-log-level=NOTICE" : "--stats-log-level=INFO",
                                "--",
                                source,
                                copy.text,
                                NULL};
    if (kw_scratch_run(argv, NULL, NULL)) return copy.text;
    return KW_FAIL(NULL,
                   "Cannot download '%s'. Check the name with `rclone lsf`, and the free space in TMPDIR. For a local "
                   "directory, put ./ before its name.",
                   source);
}
