/*
 * Blocking helpers that read and write whole files. Thread-safe. They retry after signals and partial transfers, and
 * return KW_EIO with errno set on failure. A relative path starts at the directory `dir_fd`, which may be AT_FDCWD.
 */
#pragma once

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/types.h>

#include "base/base.h"

/* Reads until the end of the file, or until `size` bytes have been read. Returns the number of bytes. */
ssize_t kw_file_read_fd(int fd, void *out, size_t size);

/* Reads up to `size` - 1 bytes of a file and appends a NUL. Returns their number. On failure, `out` is empty. */
ssize_t kw_file_read_text(int dir_fd, const char *path, char *out, size_t size);

/* Creates a directory and its missing parents with `mode`, like mkdir -p. Returns 0. */
int kw_file_create_directories(const char *path, mode_t mode);

/* Syncs the directory that contains `path`, so that its creation or renaming survives a power failure. Returns 0. */
int kw_file_sync_parent(const char *path);

/* Durability levels, by the contents of a replaced file after a power failure. */
enum kw_file_sync {
    KW_FILE_SYNC_ALL,  /* the new version */
    KW_FILE_SYNC_DATA, /* the old or the new version */
    KW_FILE_SYNC_NONE, /* possibly neither */
};

struct kw_file_options {
    /* Appended to the path to name the temporary file. NULL picks a unique name, and requires AT_FDCWD. */
    const char *suffix;
    mode_t mode;             /* with a suffix, before the umask is applied; otherwise the mode is 0600 */
    const struct stat *like; /* if set, the file gets exactly this mode, and this owner if that is permitted */
    enum kw_file_sync sync;
    bool exclusive;           /* fail with EEXIST instead of replacing a file */
    const char **failed_step; /* if set, receives a static text that fits "cannot ... PATH" after a failure */
};

/*
 * Creates or replaces a file atomically, by renaming a temporary file. Unless `dir_fd` is AT_FDCWD, the file must be
 * directly in that directory. Returns 0. A failure leaves the old version and removes the temporary file, except that
 * the new version is already in place if only the final sync of the directory fails.
 */
int kw_file_replace(int dir_fd, const char *path, const void *data, size_t len, const struct kw_file_options *options);
