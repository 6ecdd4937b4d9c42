/*
 * The configuration engine. A program describes its directives in one table, which drives parsing, validation, CONFIG
 * GET, SET and REWRITE, --help and the reference page. The engine stores values in the program's settings struct and
 * owns the strings in it.
 *
 * A program calls kw_config_new (defaults), kw_config_args_load (file, then command line; the later source wins)
 * and kw_config_bind at startup, kw_config_runtime_set at run time, and kw_config_free at exit. Main thread only.
 */
#pragma once

#include <stdio.h>

#include "base/arg.h"
#include "base/str.h"

/* Input limits, in bytes unless noted otherwise. They also bound the memory that the engine allocates. */
#define KW_CONFIG_FILE_MAX          ((size_t)1024 * 1024)
#define KW_CONFIG_LINE_MAX          ((size_t)64 * 1024)
#define KW_CONFIG_VALUE_MAX         ((size_t)15 * 1024) /* one value or table entry: fits a line with every byte escaped */
#define KW_CONFIG_TABLE_ENTRIES_MAX 1024                /* entries */
#define KW_CONFIG_INCLUDE_DEPTH_MAX 10                  /* maximum nesting of includes */
#define KW_CONFIG_INCLUDE_FILES_MAX 256                 /* total number of included files */

enum kw_config_type {
    KW_CONFIG_BOOL,   /* yes or no; stored as bool */
    KW_CONFIG_INT,    /* a decimal number, min..max; stored as long long */
    KW_CONFIG_BYTES,  /* 100, 1k = 1000, 1kb = 1024, m, mb, g, gb; min..max; stored as long long */
    KW_CONFIG_ENUM,   /* one of `names`; stored as int, its index */
    KW_CONFIG_STRING, /* any text without NUL; stored as an owned char *, never NULL */
    KW_CONFIG_SECRET, /* like STRING, but redacted except in CONFIG REWRITE; see secret.h */
    KW_CONFIG_LIST,   /* comma- or space-separated items; stored as an owned char *, joined by spaces */
    KW_CONFIG_TABLE   /* multi-field entries (see `shape`); stored as an owned char *, one entry per line */
};

enum kw_config_flag {
    KW_CONFIG_MUTABLE = 1,  /* CONFIG SET may change it; otherwise it is fixed at startup */
    KW_CONFIG_VOLATILE = 2, /* call `apply` even for an unchanged value, which may name a file that has changed */
    KW_CONFIG_OCTAL = 4,    /* an INT in octal (file modes) */
    KW_CONFIG_MASKED = 8,   /* a LIST or TABLE with secrets: treated like SECRET */
    KW_CONFIG_UNIQUE = 16,  /* a TABLE that rejects duplicate keys (first fields) */
};

struct kw_config_row {
    const char *name; /* lower case, unique in the table */
    enum kw_config_type type;
    unsigned flags;           /* enum kw_config_flag, combined by | */
    size_t offset;            /* of the field in the settings struct: use the KW_CONFIG_*_AT macros */
    const char *value;        /* the default, as text; a table's entries are separated by newlines */
    long long min, max;       /* INT and BYTES: inclusive; both 0 allows any non-negative value */
    const char *const *names; /* for ENUM, and for `e` in a shape: NULL-terminated, static */
    /*
     * TABLE: one letter per field: `e` one of `names`, `b` bytes, `i` integer >= 0, `d` seconds or a duration, `s`
     * text. NULL allows any number of fields. If the first letter is `e`, the table is keyed: it has one entry per
     * name, and a line or CONFIG SET updates only the entries that it lists. CONFIG SET replaces any other table, and
     * the first line for it replaces the default. An entry overrides an earlier one with the same first field. A lone
     * "" clears the table.
     */
    const char *shape;
    const char *unit; /* "connections"; NULL: none. With "milliseconds" and the like, an INT accepts "5s" */
    const char *help; /* one or more sentences on one line; the final period is optional */
    /*
     * Optional. Validates a value that has already been parsed: the text of a scalar, one list item, or one table entry
     * (quoted where needed). Returns 0, or KW_EINVALID with the reason in `why`.
     */
    int (*validate)(const char *value, char *why, size_t why_size);
    /*
     * Optional. Applies a change after kw_config_runtime_set has stored the new values. It runs once per call, even if
     * several changed rows share it, and not during loading. Returns 0, or a negative code with the reason in `why`. A
     * failure must have no side effects; the engine then rolls back the values. The next change frees the strings in
     * the settings, so copy any that other threads use.
     */
    int (*apply)(void *ctx, char *why, size_t why_size);
};

/* Type-checked field offsets: they fail to compile if the field's type does not match the row's. */
#define KW_CONFIG_BOOL_AT(type, field)   _Generic(((type *)0)->field, bool : offsetof(type, field))
#define KW_CONFIG_NUMBER_AT(type, field) _Generic(((type *)0)->field, long long : offsetof(type, field))
#define KW_CONFIG_ENUM_AT(type, field)   _Generic(((type *)0)->field, int : offsetof(type, field))
#define KW_CONFIG_TEXT_AT(type, field)   _Generic(((type *)0)->field, char * : offsetof(type, field))

/* An error message: one line, without control characters or secrets. Unchanged on success. */
struct kw_config_error {
    char text[512];
};

struct kw_config;

/*
 * Creates an engine for `rows` and `settings`, which are borrowed and must outlive it, and fills `settings` with the
 * defaults. Aborts on an invalid row or default, which is a programming error. Without `settings`, it is a scratch
 * engine, which holds the values itself and skips the `validate` hooks.
 */
struct kw_config *kw_config_new(const struct kw_config_row *rows, size_t row_count, void *settings);

/* Frees the engine and the strings in the settings, which become NULL. `cfg` may be NULL. */
void kw_config_free(struct kw_config *cfg);

/* Sets the context that is passed to `apply` (borrowed). Until then it is NULL. */
void kw_config_bind(struct kw_config *cfg, void *apply_ctx);

/* ---- startup: config/file.c, config/args.c ---- */

/*
 * Loads a file in redis.conf syntax: `directive value ...`, '#' comment lines, "..." with \n \xHH escapes, '...', CRLF
 * or LF. `include path` loads another file in place. A relative path starts at the including file's directory, and * ?
 * [] match several files, in name order. Later lines win. Returns 0, KW_EIO, KW_ELIMIT, KW_EUNKNOWN,
 * KW_EINVALID or KW_ERANGE. After an error, the lines before the invalid one remain in effect.
 */
int kw_config_file_load(struct kw_config *cfg, const char *path, struct kw_config_error *err);

/* Like kw_config_file_load, for text in memory. `source` identifies it in errors. Rejects `include`. */
int kw_config_file_load_text(struct kw_config *cfg, const char *source, const char *text, size_t len,
                             struct kw_config_error *err);

/*
 * Parses main's arguments as redis-server does: an optional file, then `--directive value ...`, `--directive=value` or
 * `"--directive value"`. The command line overrides the file. The argument after `--directive` is its value even if it
 * starts with dashes, unless it is another directive. A directive that none of them sets is read from the environment:
 * KEYWAY_META_NODES for meta-nodes, and so on. Returns the same errors as kw_config_file_load.
 */
int kw_config_args_load(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err);

/*
 * Masks secrets in main's arguments to hide them from `ps` and /proc. Call it after loading; they are visible until
 * then. Files and the environment avoid this exposure.
 */
void kw_config_args_hide(const struct kw_config *cfg, int argc, char **argv);

/* Returns the absolute path of the main configuration file, or NULL. Valid until the next load or free. */
const char *kw_config_path(const struct kw_config *cfg);

/* ---- at run time: runtime.c ---- */

/*
 * Implements CONFIG SET atomically; `args` holds name and value pairs. All values are validated first. If an `apply`
 * hook fails, the old values are restored and the hooks that already ran are called again. Error messages match
 * Redis's. Returns 0, KW_EUNKNOWN, KW_EINVALID (also for an immutable or duplicate directive), KW_ERANGE, KW_ELIMIT, or
 * the code that `apply` returned.
 */
int kw_config_runtime_set_many(struct kw_config *cfg, const struct kw_arg *args, size_t arg_count,
                               struct kw_config_error *err);
int kw_config_runtime_set(struct kw_config *cfg, const char *name, const char *value, struct kw_config_error *err);

/* The name and value are valid only during the call. */
typedef void kw_config_visit(void *ctx, const char *name, const char *value);

/*
 * Implements CONFIG GET: calls `visit`, in table order, for each directive that matches a glob pattern (ignoring case).
 * Values are formatted as in Redis, with sizes as plain numbers. A secret appears as KW_SECRET_REDACTED, or "" if it is
 * empty. Returns 0, or KW_ENOMEM, possibly after some calls.
 */
int kw_config_runtime_get(const struct kw_config *cfg, const struct kw_arg *patterns, size_t pattern_count,
                          kw_config_visit *visit, void *ctx);

/* Looks up a directive, ignoring case. Returns NULL if it is unknown. */
const struct kw_config_row *kw_config_find(const struct kw_config *cfg, const char *name, size_t len);

/* Returns true if a file, the command line, the environment or kw_config_runtime_set has set this known directive. */
bool kw_config_is_given(const struct kw_config *cfg, const char *name);

/*
 * Handles SIGHUP: rereads the main file and atomically applies the changes since the last read. A value from CONFIG SET
 * is kept unless its line also changed. Logs the applied changes, those that require a restart, and any errors. Does
 * nothing if there is no file or it was a pipe. Blocks on disk I/O.
 */
void kw_config_runtime_reload(struct kw_config *cfg);

/* ---- passing the settings to another process: runtime.c ---- */

/* Returns false if any directives came from a pipe, which another process cannot read again. */
bool kw_config_runtime_is_repeatable(const struct kw_config *cfg);

/* `in_file` is the directive's value when the file was last read, or NULL if it had no line. All are borrowed. */
typedef void kw_config_change_fn(void *ctx, const char *name, const char *value, const char *in_file);

/* Calls `visit` for each mutable directive whose value is neither from the file nor a default. Includes secrets. */
void kw_config_runtime_each_changed(const struct kw_config *cfg, kw_config_change_fn *visit, void *ctx);

/*
 * Stores such a value after loading, without calling `apply`. As in kw_config_runtime_reload(), a line that has changed
 * since `in_file` wins. Ignores a directive that is unknown or immutable in this version. Returns 0, KW_EINVALID,
 * KW_ERANGE or KW_ELIMIT.
 */
int kw_config_runtime_restore(struct kw_config *cfg, const struct kw_arg *name, const struct kw_arg *value,
                              const struct kw_arg *in_file, struct kw_config_error *err);

/* ---- reading lists, tables and sizes ---- */

/* Parses a size such as "64mb", with the units of redis.conf, into bytes. Returns false if it is invalid. */
bool kw_config_syntax_parse_bytes(const char *text, size_t len, long long *value);

/*
 * Returns the next item of a LIST value and its length, or NULL at the end. The item points into the value and is not
 * NUL-terminated. Initialize *cursor to the value.
 */
const char *kw_config_syntax_next_item(const char **cursor, size_t *len);

/*
 * Calls `entry` for each entry of a TABLE value, in order. The fields are unquoted, NUL-terminated and valid only
 * during the call. Returns the first nonzero result of `entry`, KW_EINVALID for unbalanced quotes, or 0.
 */
int kw_config_syntax_each_entry(const char *value, int (*entry)(void *ctx, const struct kw_arg *fields, size_t count),
                                void *ctx);

/* ---- CONFIG REWRITE: rewrite.c ---- */

/*
 * Writes the current values to `path`, or to the main file if it is NULL. Comments, order, includes and up-to-date
 * lines are preserved. Other lines are updated, and settings without a line are appended after a marker.
 *
 * The file is replaced atomically (following symbolic links), so a failure leaves the old one intact: KW_EIO,
 * KW_ELIMIT, or KW_EINVALID if the file on disk is no longer valid. The mode and, if permitted, the owner
 * are kept, but a file with secrets loses its "other" permissions. A new file is readable only by its owner. Blocks on
 * disk I/O.
 */
int kw_config_rewrite(struct kw_config *cfg, const char *path, struct kw_config_error *err);

/*
 * Generates the rewritten text in memory, and verifies that loading it yields the current values. The caller
 * frees `out`, even after an error. `path` identifies the file in errors and anchors includes; NULL rejects them.
 */
int kw_config_rewrite_text(struct kw_config *cfg, const char *path, struct kw_arg old, struct kw_str *out,
                           struct kw_config_error *err);

/*
 * Replaces the entries of an immutable TABLE for the next CONFIG REWRITE. `lines` has one entry per line, with fields
 * separated by single spaces.
 */
void kw_config_rewrite_set_table(struct kw_config *cfg, const char *name, const char *lines);

/* ---- auxiliary files ---- */

/* Reads an open file of up to KW_CONFIG_FILE_MAX bytes. The caller frees *data. `name` appears in errors. */
int kw_config_file_read_fd(int fd, const char *name, char **data, size_t *len, struct kw_config_error *err);
/* Atomically replaces a file that contains secrets, as kw_config_rewrite does. */
int kw_config_rewrite_secret_file(const char *path, const char *data, size_t len, struct kw_config_error *err);

/* ---- generated documentation: config/help.c ---- */

/* A section of the reference page. An array of topics ends with an entry whose title is NULL. */
struct kw_config_topic {
    const char *title;
    const char *directives; /* names separated by spaces, in the order in which to print them */
};

/* Prints one paragraph for each directive, for --help. */
void kw_config_help_print(const struct kw_config *cfg, FILE *to);
