/*
 * Loads configuration files: reads a file into memory, tokenizes each line, and stores each directive. `include`
 * recurses. Loading fails on a missing or oversized file, an overlong line, unbalanced quotes, an unknown directive, an
 * invalid value, or includes that are cyclic, too deep or too many. Errors give the file and line. The text is wiped
 * before it is freed, because it may contain secrets.
 */
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/internal.h"
#include "base/config/removed.h"
#include "base/error.h"
#include "base/secret.h"
#include "base/text_file.h"

#define WHERE_MAX 300

/* A file that is being loaded. `from` is the file that includes it. */
struct source {
    const struct source *from; /* borrowed; NULL for the main file */
    const char *name;          /* borrowed; for errors */
    const char *path;          /* borrowed; anchors relative includes; NULL rejects them */
    struct stat id;
    unsigned depth;
    unsigned *files; /* borrowed; counts all files read so far */
};

static int load_path(struct kw_config *cfg, const char *path, const struct source *from, struct kw_config_error *err);

/* ---- one directive ---- */

/* Formats the values for an error message, and truncates them. */
static const char *format_values(const struct kw_arg *tokens, size_t count, char *buf, size_t size) {
    size_t used = 0;
    buf[0] = '\0';
    for (size_t i = 0; i < count && used < size; i++)
        used += (size_t)snprintf(buf + used, size - used, "%s%s", i ? " " : "", tokens[i].data);
    if (used >= size) memcpy(buf + size - 4, "...", 4);
    return buf;
}

static int reject_unknown(const struct kw_config *cfg, const char *where, const char *prefix, const struct kw_arg *name,
                          struct kw_config_error *err) {
    if (kw_config_removed_reject(where, name, err)) return KW_EUNKNOWN;
    const char *suggestion = kw_config_suggest(cfg, name->data, name->len);
    if (!suggestion)
        return kw_config_fail(err, KW_EUNKNOWN, "%s: unknown directive '%s%.64s'", where, prefix, name->data);
    return kw_config_fail(err, KW_EUNKNOWN, "%s: unknown directive '%s%.64s'; did you mean '%s%s'?", where, prefix,
                          name->data, prefix, suggestion);
}

int kw_config_file_load_directive(struct kw_config *cfg, const char *where, const char *option_prefix,
                                  const struct kw_arg *tokens, size_t count, struct kw_config_error *err) {
    KW_ASSERT(count > 0);
    const struct kw_config_row *row = kw_config_find(cfg, tokens[0].data, tokens[0].len);
    if (!row) return reject_unknown(cfg, where, option_prefix, &tokens[0], err);

    bool *given = &cfg->states[row - cfg->rows].given;
    struct kw_config_parser parser = {row, .validates = cfg->validates};
    if (*given || kw_config_value_is_keyed(row)) parser.base = kw_config_peek(cfg, row).text;
    int rc = kw_config_value_parse(&parser, tokens + 1, count - 1);
    if (rc) {
        char buf[64];
        const char *shown = kw_config_value_is_secret(row) ? KW_SECRET_REDACTED
                                                           : format_values(tokens + 1, count - 1, buf, sizeof(buf));
        return kw_config_fail(err, rc, "%s: invalid value '%s' for '%s%s': %s", where, shown, option_prefix, row->name,
                              parser.why);
    }
    kw_config_replace(cfg, row, parser.value);
    *given = true;
    return 0;
}

/* ---- include ---- */

static int include_one(struct kw_config *cfg, const struct source *source, const char *where, const char *path,
                       struct kw_config_error *err) {
    if (source->depth + 1 > KW_CONFIG_INCLUDE_DEPTH_MAX)
        return kw_config_fail(err, KW_ELIMIT, "%s: cannot include '%.100s': files are nested more than %d deep", where,
                              path, KW_CONFIG_INCLUDE_DEPTH_MAX);
    if (*source->files >= KW_CONFIG_INCLUDE_FILES_MAX) {
        return kw_config_fail(err, KW_ELIMIT, "%s: cannot include '%.100s': more than %d files are included", where,
                              path, KW_CONFIG_INCLUDE_FILES_MAX);
    }
    struct stat id;
    if (stat(path, &id) != 0)
        return kw_config_fail(err, KW_EIO, "%s: cannot include '%.100s': %s", where, path, strerror(errno));
    for (const struct source *s = source; s; s = s->from) {
        if (s->id.st_dev != id.st_dev || s->id.st_ino != id.st_ino) continue;
        return kw_config_fail(err, KW_EINVALID, "%s: cannot include '%.100s': the file includes itself", where, path);
    }
    return load_path(cfg, path, source, err);
}

static int include_matches(struct kw_config *cfg, const struct source *source, const char *where, const char *pattern,
                           struct kw_config_error *err) {
    glob_t found;
    int rc = glob(pattern, 0, NULL, &found);
    if (rc == GLOB_NOMATCH) return 0; /* an empty conf.d is not an error, as in Redis */
    if (rc)
        return kw_config_fail(err, KW_EIO, "%s: cannot include '%.100s': the pattern cannot be expanded", where,
                              pattern);
    for (size_t i = 0; i < found.gl_pathc && rc == 0; i++) {
        rc = include_one(cfg, source, where, found.gl_pathv[i], err);
    }
    globfree(&found);
    return rc;
}

static int include(struct kw_config *cfg, const struct source *source, const char *where, const struct kw_arg *tokens,
                   size_t count, struct kw_config_error *err) {
    if (!source->path) return kw_config_fail(err, KW_EINVALID, "%s: 'include' is not allowed here", where);
    if (count != 2 || tokens[1].len == 0 || memchr(tokens[1].data, '\0', tokens[1].len)) {
        return kw_config_fail(err, KW_EINVALID, "%s: 'include' requires exactly one path", where);
    }
    struct kw_str path = {0};
    const char *slash = tokens[1].data[0] != '/' ? strrchr(source->path, '/') : NULL;
    if (slash) kw_str_append(&path, source->path, (size_t)(slash - source->path) + 1);
    kw_str_append_text(&path, tokens[1].data);
    int rc = strpbrk(tokens[1].data, "*?[") ? include_matches(cfg, source, where, path.data, err)
                                            : include_one(cfg, source, where, path.data, err);
    kw_str_deinit(&path);
    return rc;
}

/* ---- lines and files ---- */

static int load_line(struct kw_config *cfg, const struct source *source, const char *where, struct kw_arg line,
                     struct kw_config_error *err) {
    if (line.len == 0 || line.data[0] == '#') return 0;
    if (line.len > KW_CONFIG_LINE_MAX)
        return kw_config_fail(err, KW_ELIMIT, "%s: line longer than %zu bytes", where, KW_CONFIG_LINE_MAX);
    struct kw_args tokens = {0};
    int rc = 0;
    if (!kw_config_syntax_split_tokens(&tokens, line)) {
        rc = kw_config_fail(err, KW_EINVALID, "%s: unbalanced quotes, or no space after a closing quote", where);
    } else if (tokens.argc > 0 && strcasecmp(tokens.argv[0].data, "include") == 0) {
        rc = include(cfg, source, where, tokens.argv, tokens.argc, err);
    } else if (tokens.argc > 0) {
        rc = kw_config_file_load_directive(cfg, where, "", tokens.argv, tokens.argc, err);
    }
    kw_config_syntax_free_tokens(&tokens);
    return rc;
}

static int load_lines(struct kw_config *cfg, const struct source *source, const char *text, size_t text_len,
                      struct kw_config_error *err) {
    size_t number = 0;
    int rc = 0;
    if (text_len > KW_CONFIG_FILE_MAX)
        return kw_config_fail(err, KW_ELIMIT, "%.200s: larger than %zu bytes", source->name, KW_CONFIG_FILE_MAX);
    for (struct kw_arg rest = {text, text_len}; rc == 0 && rest.len > 0;) {
        char where[WHERE_MAX];
        snprintf(where, sizeof(where), "%.250s:%zu", source->name, ++number);
        rc = load_line(cfg, source, where, kw_config_syntax_skip_indent(kw_arg_cut(&rest, '\n')), err);
    }
    return rc;
}

int kw_config_file_read_fd(int fd, const char *name, char **data, size_t *len, struct kw_config_error *err) {
    char why[KW_TEXT_FILE_WHY_SIZE];
    struct kw_str text;
    int rc = kw_text_file_read(fd, KW_CONFIG_FILE_MAX, &text, why);
    if (rc) return kw_config_fail(err, rc, "cannot read '%.200s': %s", name, why);
    *data = text.data;
    *len = text.len;
    return 0;
}

static int load_path(struct kw_config *cfg, const char *path, const struct source *from, struct kw_config_error *err) {
    unsigned files = 0;
    struct source source = {.from = from, .name = path, .path = path, .files = from ? from->files : &files};
    source.depth = from ? from->depth + 1 : 0;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &source.id) != 0) {
        kw_config_fail(err, KW_EIO, "cannot open configuration file '%.200s': %s", path, strerror(errno));
        if (fd >= 0) close(fd);
        return KW_EIO;
    }
    (*source.files)++;
    char *data = NULL;
    size_t len = 0;
    int rc = kw_config_file_read_fd(fd, path, &data, &len, err);
    close(fd);
    if (!data) return rc;
    rc = load_lines(cfg, &source, data, len, err);
    explicit_bzero(data, len);
    kw_free(data);
    return rc;
}

/* ---- public functions ---- */

int kw_config_file_load(struct kw_config *cfg, const char *path, struct kw_config_error *err) {
    int rc = load_path(cfg, path, NULL, err);
    if (rc) return rc;
    char *absolute = realpath(path, NULL);
    /* An anonymous pipe, such as /dev/stdin or a shell's <(...), has no other name to resolve to. */
    if (!absolute && (errno != ENOENT || path[0] != '/'))
        return kw_config_fail(err, KW_EIO, "cannot resolve '%.200s': %s", path, strerror(errno));
    kw_free(cfg->path);
    cfg->path = kw_strdup(absolute ? absolute : path);
    free(absolute); /* realpath() allocates with malloc() */
    return 0;
}

int kw_config_file_load_text_at(struct kw_config *cfg, const char *source_name, const char *path, const char *text,
                                size_t len, struct kw_config_error *err) {
    unsigned files = 1;
    struct source source = {.name = source_name, .path = path, .files = &files};
    if (path && stat(path, &source.id) != 0) source.id = (struct stat){0}; /* a missing file cannot be included */
    return load_lines(cfg, &source, text, len, err);
}

int kw_config_file_load_text(struct kw_config *cfg, const char *source_name, const char *text, size_t len,
                             struct kw_config_error *err) {
    return kw_config_file_load_text_at(cfg, source_name, NULL, text, len, err);
}
