/* Reads files, and replaces them by write, fsync, rename, and fsync of the directory. See file.h. */
#include "base/file.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/error.h"

static void close_keeping_errno(int fd) {
    int saved = errno;
    close(fd);
    errno = saved;
}

ssize_t kw_file_read_fd(int fd, void *out, size_t size) {
    size_t done = 0;
    while (done < size) {
        ssize_t got = read(fd, (char *)out + done, size - done);
        if (got == 0) break;
        if (got < 0 && errno != EINTR) return KW_EIO;
        if (got > 0) done += (size_t)got;
    }
    return (ssize_t)done;
}

ssize_t kw_file_read_text(int dir_fd, const char *path, char *out, size_t size) {
    KW_ASSERT(size > 0);
    int fd = openat(dir_fd, path, O_RDONLY | O_CLOEXEC);
    ssize_t len = fd < 0 ? KW_EIO : kw_file_read_fd(fd, out, size - 1);
    if (fd >= 0) close_keeping_errno(fd);
    out[len < 0 ? 0 : len] = '\0';
    return len;
}

int kw_file_create_directories(const char *path, mode_t mode) {
    char parent[PATH_MAX];
    for (size_t len = 0; path[len] != '\0' && len + 1 < sizeof(parent); len++) {
        parent[len] = '\0';
        if (len > 0 && path[len] == '/' && mkdir(parent, mode) != 0 && errno != EEXIST) return KW_EIO;
        parent[len] = path[len];
    }
    return mkdir(path, mode) == 0 || errno == EEXIST ? 0 : KW_EIO;
}

int kw_file_sync_parent(const char *path) {
    char copy[PATH_MAX];
    snprintf(copy, sizeof(copy), "%s", path);
    int fd = open(dirname(copy), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return KW_EIO;
    int rc = fsync(fd) == 0 ? 0 : KW_EIO;
    close_keeping_errno(fd);
    return rc;
}

static int create_temporary(int dir_fd, const char *path, const struct kw_file_options *options, char name[PATH_MAX]) {
    if (snprintf(name, PATH_MAX, "%s%s", path, options->suffix ? options->suffix : ".XXXXXX") >= PATH_MAX) {
        errno = ENAMETOOLONG;
        return -1;
    }
    if (!options->suffix) return mkostemp(name, O_CLOEXEC);
    (void)unlinkat(dir_fd, name, 0); /* an interrupted run may have left it with another mode */
    return openat(dir_fd, name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, options->mode);
}

/* Returns the step that failed, or NULL. */
static const char *fill_temporary(int fd, const char *data, size_t len, const struct kw_file_options *options) {
    const struct stat *like = options->like;
    for (size_t done = 0; done < len;) {
        ssize_t wrote = write(fd, data + done, len - done);
        if (wrote < 0 && errno == EINTR) continue;
        if (wrote <= 0) return "write the new version of";
        done += (size_t)wrote;
    }
    /* Set the owner first, because that clears mode bits. Only root may change it; otherwise the file stays ours. */
    if (like &&
        ((fchown(fd, like->st_uid, like->st_gid) != 0 && errno != EPERM) || fchmod(fd, like->st_mode & 07777) != 0))
        return "preserve the permissions of";
    return options->sync != KW_FILE_SYNC_NONE && fsync(fd) != 0 ? "sync the new version of" : NULL;
}

static int fail(const struct kw_file_options *options, const char *step) {
    if (options->failed_step) *options->failed_step = step;
    return KW_EIO;
}

int kw_file_replace(int dir_fd, const char *path, const void *data, size_t len, const struct kw_file_options *options) {
    char temporary[PATH_MAX];
    int fd = create_temporary(dir_fd, path, options, temporary);
    if (fd < 0) return fail(options, "create a temporary file next to");
    const char *failed = fill_temporary(fd, data, len, options);
    if (failed) {
        close_keeping_errno(fd);
    } else if (close(fd) != 0 ||
               renameat2(dir_fd, temporary, dir_fd, path, options->exclusive ? RENAME_NOREPLACE : 0) != 0) {
        failed = "replace";
    }
    if (failed) {
        int saved = errno;
        (void)unlinkat(dir_fd, temporary, 0);
        errno = saved;
        return fail(options, failed);
    }
    if (options->sync != KW_FILE_SYNC_ALL) return 0;
    int rc = dir_fd == AT_FDCWD ? kw_file_sync_parent(path) : fsync(dir_fd);
    return rc == 0 ? 0 : fail(options, "sync the directory of");
}
