/*
 * Declarations private to the configuration engine. A parsed value is held in a struct kw_config_value and stored by
 * swapping it with the settings field, which keeps the old value for rollback.
 */
#pragma once

#include "base/args.h"
#include "base/config/config.h"
#include "base/str.h"

#define KW_CONFIG_WHY_MAX 320

enum { KW_CONFIG_NUMBER_SIZE = 32 }; /* bytes for a formatted number */

struct kw_config_value {
    long long number; /* BOOL, INT, BYTES, ENUM */
    char *text;       /* owned; NULL for those four types */
};

struct kw_config {
    const struct kw_config_row *rows; /* borrowed */
    size_t row_count;
    void *settings;         /* borrowed; the engine owns the strings in it. NULL in a scratch engine */
    void *ctx;              /* borrowed; passed to `apply` */
    char *path;             /* owned; absolute; NULL if there is no file */
    bool validates;         /* loading runs the `validate` hooks */
    struct kw_config *file; /* owned; the main file's values at the last read; NULL if not reloadable */
    struct kw_config_state {
        bool given;                   /* set by a file, an argument or CONFIG SET */
        bool overridden;              /* the command line overrides the file */
        struct kw_config_value value; /* only in a scratch engine */
    } states[];                       /* one per row */
};

/* ---- config.c ---- */

/* Sets the error text, quoted as base/printable.h describes, and returns `code`. */
KW_PRINTF(3, 4) int kw_config_fail(struct kw_config_error *err, int code, const char *fmt, ...);
/* Returns the directive closest to a misspelled name, or NULL if none is close. */
const char *kw_config_suggest(const struct kw_config *cfg, const char *name, size_t len);

/* Returns the current value. Its text is borrowed. */
struct kw_config_value kw_config_peek(const struct kw_config *cfg, const struct kw_config_row *row);
/* Both store a value and take ownership of it. The first returns the old value, and the second frees it. */
struct kw_config_value kw_config_swap(struct kw_config *cfg, const struct kw_config_row *row,
                                      struct kw_config_value value);
void kw_config_replace(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value value);

/* ---- runtime.c ---- */

/* Records the main file's values as the baseline for kw_config_runtime_reload. Returns 0 or an error from loading it.
 */
int kw_config_runtime_snapshot_file(struct kw_config *cfg, struct kw_config_error *err);

/* ---- syntax.c ---- */

/* Appends the tokens of a line, as sdssplitargs finds them. Returns false if its quotes are unbalanced. */
bool kw_config_syntax_split_tokens(struct kw_args *tokens, struct kw_arg line);
void kw_config_syntax_free_tokens(struct kw_args *tokens);                   /* also wipes them */
void kw_config_syntax_append_token(struct kw_str *out, struct kw_arg token); /* adds quotes where needed */
struct kw_arg kw_config_syntax_skip_indent(struct kw_arg line);
/* Formats a size as CONFIG REWRITE does: "1gb" where that is exact. Returns `buf`. */
const char *kw_config_syntax_format_bytes(long long value, char buf[KW_CONFIG_NUMBER_SIZE]);

/* ---- value.c ---- */

bool kw_config_value_is_secret(const struct kw_config_row *row);
bool kw_config_value_is_keyed(const struct kw_config_row *row); /* a table with one entry for each name */
long long kw_config_value_max(const struct kw_config_row *row);
void kw_config_value_append_names(struct kw_str *out, const struct kw_config_row *row, const char *separator);

void kw_config_value_deinit(struct kw_config_value *value); /* also wipes it */
bool kw_config_value_equal(struct kw_config_value a, struct kw_config_value b);
/* Returns the value as kw_config_value_parse_text() accepts it, with sizes as plain numbers. The result is borrowed. */
const char *kw_config_value_format(const struct kw_config_row *row, struct kw_config_value value,
                                   char buf[KW_CONFIG_NUMBER_SIZE]);

/* Parses one value. Set the first three fields, and zero the others. */
struct kw_config_parser {
    const struct kw_config_row *row;
    const char *base;             /* the table into which entries are merged, or NULL; other types ignore it */
    bool validates;               /* run the row's `validate` hook */
    struct kw_config_value value; /* after success; the caller owns it */
    char why[KW_CONFIG_WHY_MAX];  /* after an error */
};

/* Parse the tokens of one line or option, or the single string of CONFIG SET or a default. Return 0 or an error. */
int kw_config_value_parse(struct kw_config_parser *p, const struct kw_arg *tokens, size_t count);
int kw_config_value_parse_text(struct kw_config_parser *p, struct kw_arg text);

/* Returns the entry of `table` (which may be NULL) with the same key as `entry`. Its data is NULL if there is none. */
struct kw_arg kw_config_value_find_entry(const char *table, struct kw_arg entry);

/* ---- help.c; also for the generator of the reference pages ---- */

void kw_config_help_describe_type(const struct kw_config_row *row, struct kw_str *out);
/* Prints the default on one line, with `separator` between table entries. */
void kw_config_help_print_default(const struct kw_config_row *row, const char *separator, FILE *to);
/* Prints `text` as a paragraph that ends with a period, wrapped at `columns`. */
void kw_config_help_print_paragraph(const char *text, int indent, size_t columns, FILE *to);

/* ---- config/file.c ---- */

/* Parses and stores one directive. `where` and `option_prefix` ("" or "--") appear in error messages. */
int kw_config_file_load_directive(struct kw_config *cfg, const char *where, const char *option_prefix,
                                  const struct kw_arg *tokens, size_t count, struct kw_config_error *err);
/* Like kw_config_file_load_text, but allows `include`, relative to `path`, unless that is NULL. */
int kw_config_file_load_text_at(struct kw_config *cfg, const char *source, const char *path, const char *text,
                                size_t len, struct kw_config_error *err);
