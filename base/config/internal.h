/*
 * Declarations private to the configuration engine. A parsed value is held in a struct kw_config_value and stored by
 * swapping it with the settings field, which keeps the old value for rollback.
 */
#pragma once

#include "base/config/config.h"

#define KW_CONFIG_WHY_MAX 320
#define KW_CONFIG_BOM     "\xef\xbb\xbf" /* the byte order mark, which some editors put at the start of a file */

/* A temporary engine with the same table but separate settings. All zeros means unused. */
struct kw_config_scratch {
    struct kw_config *cfg; /* owned */
    void *settings;        /* owned */
};

struct kw_config {
    const struct kw_config_row *rows; /* borrowed */
    size_t row_count;
    void *settings;                /* borrowed; the engine owns the strings in it */
    void *ctx;                     /* borrowed; passed to `apply` */
    char *path;                    /* owned; absolute; NULL if there is no file */
    bool *given;                   /* owned; per row: set by a file, an argument or CONFIG SET */
    bool *overridden;              /* owned; per row: the command line overrides the file */
    bool overriding;               /* the source being loaded overrides the file */
    struct kw_config_scratch file; /* the main file's values at the last read; unused if not reloadable */
    bool checking;                 /* skip `validate` hooks (scratch engines) */
};

struct kw_config_value {
    long long number; /* BOOL, INT, BYTES, ENUM */
    char *text;       /* owned; all other types */
};

/* ---- config.c ---- */

/* Sets the error text, in which control characters become '?', and returns `code`. */
KW_PRINTF(3, 4) int kw_config_fail(struct kw_config_error *err, int code, const char *fmt, ...);
int kw_config_fail_nomem(struct kw_config_error *err); /* returns KW_ENOMEM */
/* Returns the directive closest to a misspelled name, or NULL if none is close. */
const char *kw_config_suggest(const struct kw_config *cfg, const char *name, size_t len);

/* Returns 0, or KW_ENOMEM with nothing to free. The scratch engine skips `validate` hooks. */
int kw_config_scratch_init(struct kw_config_scratch *scratch, const struct kw_config *like);
void kw_config_scratch_deinit(struct kw_config_scratch *scratch);

/* ---- runtime.c ---- */

/* Records the main file's values as the baseline for kw_config_reload. Returns 0 or an error from loading it. */
int kw_config_snapshot_file(struct kw_config *cfg, struct kw_config_error *err);

/* ---- syntax.c: string builder, tokenizer and quoting ---- */

/* A string builder with a sticky error: after any failed append, kw_config_text_take returns NULL. */
struct kw_config_text {
    char *data; /* owned */
    size_t len, cap;
    bool failed;
};

void kw_config_text_append(struct kw_config_text *text, const void *bytes, size_t len);
void kw_config_text_puts(struct kw_config_text *text, const char *string);
void kw_config_text_token(struct kw_config_text *text, const char *token, size_t len); /* adds quotes where needed */
char *kw_config_text_take(struct kw_config_text *text); /* caller frees; NULL if out of memory; resets the text */
void kw_config_text_deinit(struct kw_config_text *text);

struct kw_config_tokens {
    /* Owned, in one allocation with the bytes. Each token is NUL-terminated and may also contain NULs. */
    struct kw_arg *items;
    size_t count;
};

/* Tokenizes a line as sdssplitargs does. Returns 0, KW_EINVALID (unbalanced quotes) or KW_ENOMEM. */
int kw_config_tokens_split(struct kw_config_tokens *tokens, const char *text, size_t len);
void kw_config_tokens_deinit(struct kw_config_tokens *tokens);

/* ---- value.c ---- */

bool kw_config_is_text(const struct kw_config_row *row);
bool kw_config_is_secret(const struct kw_config_row *row);
void kw_config_range(const struct kw_config_row *row, long long *min, long long *max);
int kw_config_name_index(const char *const *names, const char *text, size_t len); /* -1 if not found */
void kw_config_names_join(const char *const *names, const char *separator, char *buf, size_t size);
/* Prints a size as CONFIG REWRITE does: "1gb" where that is exact. */
void kw_config_format_bytes(long long value, char *buf, size_t size);

size_t kw_config_field_size(const struct kw_config_row *row); /* bytes of the field in the settings struct */
/* Returns the current value. Its text is borrowed. */
struct kw_config_value kw_config_value_peek(const struct kw_config *cfg, const struct kw_config_row *row);
void kw_config_value_swap(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value *value);
void kw_config_value_deinit(const struct kw_config_row *row, struct kw_config_value *value); /* wipes secrets */
bool kw_config_value_equal(const struct kw_config_row *row, const struct kw_config_value *a,
                           const struct kw_config_value *b);

/*
 * Parses the tokens of one line or option. Table entries are merged into `base`; other types ignore it. Returns 0 and a
 * value that the caller owns, or an error with the reason in `why`.
 */
int kw_config_value_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, const char *base,
                          bool hooks, struct kw_config_value *value, char *why, size_t why_size);
/* Parses a value from a single string, as used by CONFIG SET and the defaults. */
int kw_config_value_parse_text(const struct kw_config_row *row, const char *text, size_t len, const char *base,
                               bool hooks, struct kw_config_value *value, char *why, size_t why_size);
/* Formats a value as CONFIG GET does. The caller frees the result. Returns NULL if out of memory. */
char *kw_config_value_format(const struct kw_config_row *row, const struct kw_config_value *value);

/* ---- config/table.c ---- */

bool kw_config_table_keyed(const struct kw_config_row *row); /* the table has one entry for each name */
int kw_config_list_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, bool hooks,
                         char **out, char *why, size_t why_size);
int kw_config_table_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, const char *base,
                          bool hooks, char **out, char *why, size_t why_size);
/* Returns the entry of `table` (which may be NULL) with the same key as `entry`. Its data is NULL if there is none. */
struct kw_arg kw_config_table_find(const char *table, struct kw_arg entry);

/* ---- help.c; also for the generator of the reference pages ---- */

void kw_config_describe_type(const struct kw_config_row *row, char *buf, size_t size);
/* Prints the default on one line, with `separator` between table entries. */
void kw_config_print_default(const struct kw_config_row *row, const char *separator, FILE *to);
/* Prints `text` as a paragraph that ends with a period, wrapped at `columns`. */
void kw_config_print_paragraph(const char *text, int indent, size_t columns, FILE *to);

/* ---- config/file.c ---- */

/* Parses and stores one directive. `where` and `option_prefix` ("" or "--") appear in error messages. */
int kw_config_load_directive(struct kw_config *cfg, const char *where, const char *option_prefix,
                             const struct kw_arg *tokens, size_t count, struct kw_config_error *err);
/* Like kw_config_load_text, but allows `include`, relative to `path`, unless that is NULL. */
int kw_config_load_text_at(struct kw_config *cfg, const char *source, const char *path, const char *text, size_t len,
                           struct kw_config_error *err);

/* Returns the other name of a row with KW_CONFIG_SHORT_NAME, or else NULL. */
const char *kw_config_short_name(const struct kw_config_row *row);
