/* CONFIG REWRITE: reads the old file, generates the new text (rewrite.c), and replaces the file atomically. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"
#include "base/file.h"

/* Replaces the file at `path`. Mode and owner are taken from `like`; NULL means a new file. */
static int save(const char *path, struct stat *like, bool holds_secret, const char *data, size_t len,
                struct kw_config_error *err) {
    const char *step = "";
    /* The old file may have been readable by others because it had no secrets yet. */
    if (like && holds_secret) like->st_mode &= ~(mode_t)S_IRWXO;
    int rc = kw_file_replace(AT_FDCWD, path, data, len, &(struct kw_file_options){.like = like, .failed_step = &step});
    return rc ? kw_config_fail(err, rc, "cannot %s '%.200s': %s", step, path, strerror(errno)) : 0;
}

/* Reads the old file, or returns "" and clears *exists if there is none. The caller frees *data. */
static int read_old(const char *path, bool *exists, struct stat *like, char **data, size_t *len,
                    struct kw_config_error *err) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* opening a FIFO must not block */
    *exists = fd >= 0;
    *len = 0;
    if (fd < 0 && errno == ENOENT) {
        *data = kw_strndup_try("", 0);
        return *data ? 0 : kw_config_fail_nomem(err);
    }
    if (fd < 0 || fstat(fd, like) != 0) {
        kw_config_fail(err, KW_EIO, "cannot open '%.200s': %s", path, strerror(errno));
        if (fd >= 0) close(fd);
        return KW_EIO;
    }
    int rc = S_ISREG(like->st_mode)
                 ? kw_config_read_fd(fd, path, data, len, err)
                 : kw_config_fail(err, KW_EINVALID, "cannot rewrite '%.200s': not a regular file", path);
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
    if (!path) return kw_config_fail(err, KW_EINVALID, "The server is running without a config file");
    char *real = realpath(path, NULL); /* replace a symbolic link's target, not the link */
    int rc = rewrite_file(cfg, real ? real : path, err);
    /* Otherwise the next reload would take the rewritten lines for edits, and undo a later CONFIG SET. */
    if (rc == 0 && path == cfg->path && cfg->file.cfg) rc = kw_config_snapshot_file(cfg, err);
    free(real); /* realpath() allocates with malloc() */
    return rc;
}

int kw_config_save_secret(const char *path, const char *data, size_t len, struct kw_config_error *err) {
    struct stat like;
    if (len > KW_CONFIG_FILE_MAX)
        return kw_config_fail(err, KW_ELIMIT,
                              "cannot rewrite '%.200s': the result would exceed the size limit for configuration files",
                              path);
    char *real = realpath(path, NULL);
    int rc = save(real ? real : path, stat(path, &like) == 0 ? &like : NULL, true, data, len, err);
    free(real);
    return rc;
}
