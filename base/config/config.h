/*
 * The configuration engine. A program describes its directives in one table. Parsing, validation, CONFIG GET, SET and
 * REWRITE, --help and the reference page all work from that table. The values are in the program's own settings struct,
 * which the engine fills. The engine owns the strings in it.
 *
 * A program calls kw_config_new (defaults), kw_config_load_args (file, standard input, command line; later ones win)
 * and kw_config_bind at its start, then kw_config_set as it runs, and kw_config_free at its end.
 *
 * Main thread only.
 */
#ifndef KW_BASE_CONFIG_CONFIG_H
#define KW_BASE_CONFIG_CONFIG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>

#include "base/arg.h"

/* Limits on what a file or an operator may send, in bytes unless the comment says otherwise. */
#define KW_CONFIG_FILE_MAX          ((size_t)1024 * 1024)
#define KW_CONFIG_LINE_MAX          ((size_t)64 * 1024)
#define KW_CONFIG_VALUE_MAX         ((size_t)15 * 1024) /* one value or table entry: fits a line with every byte escaped */
#define KW_CONFIG_TABLE_ENTRIES_MAX 1024                /* entries */
#define KW_CONFIG_INCLUDE_DEPTH_MAX 10                  /* how deep files may include each other */
#define KW_CONFIG_INCLUDE_FILES_MAX 256                 /* all included files together */

enum kw_config_type {
    KW_CONFIG_BOOL,   /* yes or no; stored as bool */
    KW_CONFIG_INT,    /* a decimal number, min..max; stored as long long */
    KW_CONFIG_BYTES,  /* 100, 1k = 1000, 1kb = 1024, m, mb, g, gb; min..max; stored as long long */
    KW_CONFIG_ENUM,   /* one of `names`; stored as int, its index */
    KW_CONFIG_STRING, /* any text without NUL; stored as char *, own, never NULL */
    KW_CONFIG_SECRET, /* like STRING; CONFIG REWRITE writes it, nothing shows it: see secret.h */
    KW_CONFIG_LIST,   /* words between commas or spaces; stored as char *, own, joined by spaces */
    KW_CONFIG_TABLE   /* entries of several words, see `shape`; stored as char *, own, one entry a line */
};

enum kw_config_flag {
    KW_CONFIG_MUTABLE = 1,  /* CONFIG SET may change it; otherwise it is set only at start */
    KW_CONFIG_VOLATILE = 2, /* call `apply` even for an unchanged value, which may name a file that has changed */
    KW_CONFIG_OCTAL = 4,    /* an INT in octal (file modes) */
    KW_CONFIG_MASKED = 8,   /* a LIST or TABLE with secrets: treated like SECRET */
    KW_CONFIG_UNIQUE = 16   /* a TABLE in which a second entry with the same first word is an error */
};

struct kw_config_row {
    const char *name; /* lower case, unique in the table */
    enum kw_config_type type;
    unsigned flags;           /* enum kw_config_flag, combined by | */
    size_t offset;            /* of the field in the settings struct: use the KW_CONFIG_*_AT macros */
    const char *value;        /* the default, as text; a table's entries are separated by newlines */
    long long min, max;       /* INT and BYTES: inclusive; both 0: no limit but 0 below */
    const char *const *names; /* for ENUM, and for `e` in a shape: NULL-terminated, static */
    /*
     * TABLE: one letter for each word: `e` one of `names`, `b` bytes, `i` integer >= 0, `s` text. NULL: any number of
     * words. When the first letter is `e`, the table has one entry for each name: a line or CONFIG SET changes the
     * entries that it names and keeps the others. Any other table is replaced by CONFIG SET, and its first line in the
     * files or arguments replaces the default. An entry replaces an earlier one with the same first word. "" alone
     * empties the table.
     */
    const char *shape;
    const char *unit; /* "milliseconds", "connections"; NULL: none */
    const char *help; /* one or more sentences on one line; the final period is optional */
    /*
     * Optional. Checks a value that already has the right type: the text of a scalar, one word of a list, or one entry
     * of a table (words quoted where needed). Returns 0, or KW_EINVALID with the reason in `why`.
     */
    int (*validate)(const char *value, char *why, size_t why_size);
    /*
     * Optional. Puts a change into effect after kw_config_set; the settings struct has the new values already. Runs
     * once for each call of kw_config_set, even when several changed rows share it. Returns 0, or a negative code with
     * the reason in `why`; it must have changed nothing then, and the old values are restored. The next change frees
     * the strings in the settings, so copy here what other threads use. Not called while files and arguments are
     * loaded.
     */
    int (*apply)(void *ctx, char *why, size_t why_size);
};

/* Offsets of fields. They do not compile when the field has another type than the row stores. */
#define KW_CONFIG_BOOL_AT(type, field)   _Generic(((type *)0)->field, bool : offsetof(type, field))
#define KW_CONFIG_NUMBER_AT(type, field) _Generic(((type *)0)->field, long long : offsetof(type, field))
#define KW_CONFIG_ENUM_AT(type, field)   _Generic(((type *)0)->field, int : offsetof(type, field))
#define KW_CONFIG_TEXT_AT(type, field)   _Generic(((type *)0)->field, char * : offsetof(type, field))

/* Why something was refused: one line without control characters and secrets. Unchanged on success. */
struct kw_config_error {
    char text[512];
};

struct kw_config;

/*
 * Makes an engine for `rows` and `settings`. Both are borrowed and must outlive it. The fields of `settings` are
 * overwritten with the defaults. Free it with kw_config_free. An invalid row or default is a programming error and ends
 * the process.
 */
struct kw_config *kw_config_new(const struct kw_config_row *rows, size_t row_count, void *settings);

/* Frees the engine and the strings in the settings, which become NULL. `cfg` may be NULL. */
void kw_config_free(struct kw_config *cfg);

/* Sets the context that is passed to `apply` (borrowed). Until then it is NULL. */
void kw_config_bind(struct kw_config *cfg, void *apply_ctx);

/* ---- at start: config/file.c, config/args.c ---- */

/*
 * Reads a file in the syntax of redis.conf: `directive value ...`, '#' comment lines, "..." with \n \xHH escapes,
 * '...', CRLF or LF. `include path` reads another file at that place; a relative path starts at the folder of the
 * including file, and * ? [] match several files, in order of name. Later lines win. Returns 0, KW_EIO, KW_ENOMEM,
 * KW_ELIMIT, KW_EUNKNOWN, KW_EINVALID or KW_ERANGE. After an error the lines before the bad one have taken effect.
 */
int kw_config_load_file(struct kw_config *cfg, const char *path, struct kw_config_error *err);

/* Does the same for text in memory. `source` names it in errors. `include` is refused. */
int kw_config_load_text(struct kw_config *cfg, const char *source, const char *text, size_t len,
                        struct kw_config_error *err);

/*
 * Reads main's arguments as redis-server does: first an optional file; then `-` for standard input, which may also come
 * last; then `--directive value ...`, `--directive=value` or `"--directive value"`. The command line wins over standard
 * input, which wins over the file. The word behind `--directive` is its value even when it starts with dashes, unless
 * it names another directive. Errors as for files.
 */
int kw_config_load_args(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err);

/*
 * Overwrites the secrets among main's arguments, so that `ps` and /proc do not show them any more. Call it after
 * loading. Whoever looked before has seen them. A file, standard input or the environment does not have this problem:
 * kw_config_load_args first reads KEYWAY_META_SECRET for meta-secret and so on, and any other source wins over that.
 */
void kw_config_hide_args(const struct kw_config *cfg, int argc, char **argv);

/* The absolute path of the main configuration file; NULL when there was none. Borrowed until the next load or free. */
const char *kw_config_path(const struct kw_config *cfg);

/* ---- at run time: set.c, get.c ---- */

/*
 * CONFIG SET for one or several directives: `args` is name, value, name, value... Either all changes take effect or
 * none. All are validated first. If an `apply` fails, all old values are restored, and those that had run are run again
 * with the old values. Error texts are Redis's ("CONFIG SET failed (possibly related to argument 'x') - reason").
 * Returns 0, KW_EUNKNOWN, KW_EINVALID (also for a directive that is set only at start, or is given twice), KW_ERANGE,
 * KW_ENOMEM, or the code that `apply` returned.
 */
int kw_config_set_many(struct kw_config *cfg, const struct kw_arg *args, size_t arg_count, struct kw_config_error *err);
int kw_config_set(struct kw_config *cfg, const char *name, const char *value, struct kw_config_error *err);

/* Name and value are borrowed for the length of the call. */
typedef void kw_config_visit(void *ctx, const char *name, const char *value);

/*
 * CONFIG GET: calls `visit` once for each directive whose name matches one of the glob patterns (ignoring case), in the
 * order of the table, with the value as Redis prints it (bytes as a plain number). For a secret the value is
 * KW_SECRET_SHOWN, or "" when it is empty. Returns 0, or KW_ENOMEM, when some may have been visited.
 */
int kw_config_get(const struct kw_config *cfg, const struct kw_arg *patterns, size_t pattern_count,
                  kw_config_visit *visit, void *ctx);

/* The row of a directive, ignoring case; NULL when there is none. */
const struct kw_config_row *kw_config_find(const struct kw_config *cfg, const char *name, size_t len);

/* Whether a file, the command line or kw_config_set has named the directive. It must be in the table. */
bool kw_config_is_given(const struct kw_config *cfg, const char *name);

/*
 * For SIGHUP: reads the main file again and puts into effect what has changed in it since it was last read, all or
 * nothing. What CONFIG SET has changed meanwhile stays unless its line has changed, too. Says in the log what it did,
 * what waits for the next start, and what was wrong with the file. Does nothing without a file, or when it was a pipe.
 * Blocks on the disk.
 */
void kw_config_reload(struct kw_config *cfg); /* reload.c */

/* ---- reading lists, tables and sizes ---- */

/* Parses a size such as "64mb", with the units of redis.conf, into bytes. False when it is not one. */
bool kw_config_parse_bytes(const char *text, size_t len, long long *value);

/*
 * Iterates over the words of a LIST value. Returns the next word and its length; NULL at the end. The word is borrowed
 * from the value and not NUL-terminated. Start with *cursor at the value.
 */
const char *kw_config_list_next(const char **cursor, size_t *len);

/*
 * Calls `entry` for each entry of a TABLE value, in order, with its words unquoted and NUL-terminated. Stops when
 * `entry` returns something other than 0, and returns that. Otherwise returns 0, or KW_ENOMEM. The words are borrowed
 * for the length of the call.
 */
int kw_config_table_each(const char *value, int (*entry)(void *ctx, const struct kw_arg *words, size_t count),
                         void *ctx);

/* ---- CONFIG REWRITE: rewrite.c, config/save.c ---- */

/*
 * Writes the present values to the file at `path`; NULL means the main file that was loaded. Comments, order, includes
 * and lines that are still true stay as they are. Other lines are updated, and settings without a line are appended
 * under a marker line.
 *
 * The new file is written next to the old one, synced, and renamed over it (through symbolic links). So any failure
 * leaves the old file whole: KW_EIO, KW_ENOMEM, KW_ELIMIT, or KW_EINVALID when the file on disk is not valid any more.
 * Mode and, where allowed, owner are kept, but a file with secrets loses all rights of others. A new file is readable
 * only by its owner. Blocks on the disk.
 */
int kw_config_rewrite(struct kw_config *cfg, const char *path, struct kw_config_error *err);

/*
 * Makes the new text from the old one, without touching the disk. *out is own: free it with kw_free; it is
 * NUL-terminated. Before it returns, it checks that loading *out gives exactly the present values. `path` names the
 * file in errors, and relative includes start there; NULL refuses includes.
 */
int kw_config_rewrite_text(struct kw_config *cfg, const char *path, const char *old, size_t old_len, char **out,
                           size_t *out_len, struct kw_config_error *err);

/*
 * Gives a TABLE that is set only at start the entries that CONFIG REWRITE shall write: one a line, with single blanks
 * between words that have none.
 */
void kw_config_table_replace(struct kw_config *cfg, const char *name, const char *lines);

/* ---- other files that belong to the configuration ---- */

/* Reads a whole open file, at most KW_CONFIG_FILE_MAX bytes. *data is own. `name` is for the error text. */
int kw_config_slurp(int fd, const char *name, char **data, size_t *len, struct kw_config_error *err);
/* Replaces a file as kw_config_rewrite does with one that has secrets. */
int kw_config_save_secret(const char *path, const char *data, size_t len, struct kw_config_error *err);

/* ---- pages from the table: config/help.c ---- */

/* A section of the reference page. An array of topics ends with an entry whose title is NULL. */
struct kw_config_topic {
    const char *title;
    const char *directives; /* names separated by spaces, in the order in which to print them */
};

/* Prints one paragraph for each directive, for --help. */
void kw_config_help(const struct kw_config *cfg, FILE *to);

/* Prints the directives of each topic as Markdown. Every name in `topics` must be a directive of `cfg`. */
void kw_config_reference(const struct kw_config *cfg, const struct kw_config_topic *topics, FILE *to);

#endif
