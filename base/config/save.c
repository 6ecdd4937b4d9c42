/*
 * CONFIG REWRITE: reads the old file, has the new text made (rewrite.c), and replaces the file in one step. A
 * temporary file next to the old one is written, gets its owner and mode, is synced, and is renamed over it. Then the
 * folder is synced, so that the rename survives a power cut. A failure before the rename removes the temporary file and
 * leaves the old one whole. When only the sync of the folder fails, the error is returned although the new file is in
 * place.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"

static int fail(struct kw_config_error *err, const char *what, const char *path) {
    kw_config_fail(err, "cannot %s '%.200s': %s", what, path, strerror(errno));
    return KW_EIO;
}

static bool write_all(int fd, const char *data, size_t len) {
    while (len > 0) {
        ssize_t n = write(fd, data, len);
        if (n < 0 && errno == EINTR) continue;
        if (n <= 0) return false;
        data += n;
        len -= (size_t)n;
    }
    return true;
}

static int sync_folder(const char *path, struct kw_config_error *err) {
    char *folder = kw_strdup(path);
    char *slash = strrchr(folder, '/');
    if (slash) slash[slash == folder ? 1 : 0] = '\0';
    int fd = open(slash ? folder : ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int rc = fd < 0 || fsync(fd) != 0 ? fail(err, "sync the directory of", path) : 0;
    if (fd >= 0) close(fd);
    kw_free(folder);
    return rc;
}

/* Replaces the file at `path`. Mode and owner are taken from `like`; NULL means a new file. */
static int save(const char *path, const struct stat *like, bool holds_secret, const char *data, size_t len,
                struct kw_config_error *err) {
    struct kw_config_text name = {0};
    kw_config_text_puts(&name, path);
    kw_config_text_puts(&name, ".XXXXXX");
    char *temporary = kw_config_text_take(&name);
    if (!temporary) return kw_config_fail_nomem(err);

    int rc = 0;
    int fd = mkostemp(temporary, O_CLOEXEC);
    if (fd < 0) {
        rc = fail(err, "create a temporary file next to", path);
        goto err_after_name;
    }
    if (!write_all(fd, data, len)) {
        rc = fail(err, "write the new version of", path);
        goto err_after_create;
    }
    /* The old file may have been readable by others because it had no secrets yet. */
    mode_t mode = like ? like->st_mode & (holds_secret ? 07770U : 07777U) : 0;
    /*
     * The owner comes first, because changing it clears bits of the mode. Only root may change it; otherwise the file
     * becomes ours.
     */
    bool foreign = like && fchown(fd, like->st_uid, like->st_gid) != 0 && errno != EPERM;
    if (foreign || (like && fchmod(fd, mode) != 0)) {
        rc = fail(err, "preserve the permissions of", path);
        goto err_after_create;
    }
    if (fsync(fd) != 0) {
        rc = fail(err, "sync the new version of", path);
        goto err_after_create;
    }
    int closed = close(fd);
    fd = -1;
    if (closed != 0 || rename(temporary, path) != 0) {
        rc = fail(err, "replace", path);
        goto err_after_create;
    }
    rc = sync_folder(path, err);
    goto err_after_name;

err_after_create:
    if (fd >= 0) close(fd);
    unlink(temporary);
err_after_name:
    kw_free(temporary);
    return rc;
}

/* Reads the old file. When there is none yet, *exists is false and the text is "". *data is own. */
static int read_old(const char *path, bool *exists, struct stat *like, char **data, size_t *len,
                    struct kw_config_error *err) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* opening a FIFO must not block */
    *exists = fd >= 0;
    *len = 0;
    if (fd < 0 && errno == ENOENT) {
        struct kw_config_text empty = {0};
        *data = kw_config_text_take(&empty);
        return *data ? 0 : kw_config_fail_nomem(err);
    }
    if (fd < 0 || fstat(fd, like) != 0) {
        kw_config_fail(err, "cannot open '%.200s': %s", path, strerror(errno));
        if (fd >= 0) close(fd);
        return KW_EIO;
    }
    int rc = KW_EINVALID;
    if (S_ISREG(like->st_mode)) {
        rc = kw_config_slurp(fd, path, data, len, err);
    } else {
        kw_config_fail(err, "cannot rewrite '%.200s': not a regular file", path);
    }
    close(fd);
    return rc;
}

static bool holds_secret(const struct kw_config *cfg) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        if (kw_config_is_secret(row) && kw_config_value_peek(cfg, row).text[0]) return true;
    }
    return false;
}

static int rewrite_file(struct kw_config *cfg, const char *path, struct kw_config_error *err) {
    bool exists;
    struct stat like;
    char *old, *text;
    size_t old_len, len;
    int rc = read_old(path, &exists, &like, &old, &old_len, err);
    if (rc) return rc;
    rc = kw_config_rewrite_text(cfg, path, old, old_len, &text, &len, err);
    explicit_bzero(old, old_len);
    kw_free(old);
    if (rc) return rc;
    rc = save(path, exists ? &like : NULL, holds_secret(cfg), text, len, err);
    explicit_bzero(text, len);
    kw_free(text);
    return rc;
}

int kw_config_rewrite(struct kw_config *cfg, const char *path, struct kw_config_error *err) {
    if (!path) path = cfg->path;
    if (!path) {
        kw_config_fail(err, "The server is running without a config file");
        return KW_EINVALID;
    }
    char *real = realpath(path, NULL); /* a symbolic link stays: the file that it leads to is replaced */
    int rc = rewrite_file(cfg, real ? real : path, err);
    free(real); /* realpath() allocates with malloc() */
    return rc;
}

int kw_config_save_secret(const char *path, const char *data, size_t len, struct kw_config_error *err) {
    struct stat like;
    if (len > KW_CONFIG_FILE_MAX) {
        kw_config_fail(err, "cannot rewrite '%.200s': the result would exceed the size limit for configuration files",
                       path);
        return KW_ELIMIT;
    }
    char *real = realpath(path, NULL);
    int rc = save(real ? real : path, stat(path, &like) == 0 ? &like : NULL, true, data, len, err);
    free(real);
    return rc;
}
