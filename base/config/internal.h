/*
 * What the files of the configuration engine share. No other file includes it. A struct kw_config_value holds a value
 * between its text and the settings. To store it, it is swapped with the field, so that the old value can be put back.
 */
#ifndef KW_BASE_CONFIG_INTERNAL_H
#define KW_BASE_CONFIG_INTERNAL_H

#include "base/base.h"
#include "base/config/config.h"

#define KW_CONFIG_WHY_MAX 320
#define KW_CONFIG_BOM     "\xef\xbb\xbf" /* the byte order mark, which some editors put at the start of a file */

/* An engine with the same table but settings of its own. All zero: none. */
struct kw_config_scratch {
    struct kw_config *cfg; /* own */
    void *settings;        /* own */
};

struct kw_config {
    const struct kw_config_row *rows; /* borrowed */
    size_t row_count;
    void *settings; /* borrowed; the engine owns the strings in it */
    void *ctx;      /* borrowed; passed to `apply` */
    char *path;     /* own; absolute; NULL when there was no file */
    bool *given;    /* own; for each row: a file, an argument or CONFIG SET has named it */
    bool *outvotes; /* own; for each row: the command line or standard input has named it, and wins over the file */
    bool past_file; /* what is loaded now wins over the file */
    struct kw_config_scratch file; /* what the main file said when it was last read; none: it cannot be read again */
    bool checking;                 /* a scratch engine of CONFIG REWRITE: `validate` is not called */
};

struct kw_config_value {
    long long number; /* BOOL, INT, BYTES, ENUM */
    char *text;       /* own; the other types */
};

/* ---- config.c ---- */

/* Like kw_config_new, but returns NULL when memory is exhausted. With `checking`, `validate` is not called. */
struct kw_config *kw_config_new_try(const struct kw_config_row *rows, size_t row_count, void *settings, bool checking);
/* Sets the error text, in which control characters become '?', and returns `code`. */
KW_PRINTF(3, 4) int kw_config_fail(struct kw_config_error *err, int code, const char *fmt, ...);
int kw_config_fail_nomem(struct kw_config_error *err); /* returns KW_ENOMEM */
/* The directive whose name is most like a misspelt one; NULL when none is. */
const char *kw_config_suggest(const struct kw_config *cfg, const char *name, size_t len);

/* ---- scratch.c ---- */

/* Returns 0 or KW_ENOMEM, when there is nothing to free. `validate` is not called. */
int kw_config_scratch_init(struct kw_config_scratch *scratch, const struct kw_config *like);
void kw_config_scratch_deinit(struct kw_config_scratch *scratch);

/* ---- reload.c ---- */

/* Notes what the main file says, for kw_config_reload. Returns 0 or KW_ENOMEM. */
int kw_config_remember_file(struct kw_config *cfg, struct kw_config_error *err);

/* ---- syntax.c: growing text, words and quotes ---- */

/*
 * A text that grows. When an append fails, later ones do nothing and kw_config_text_take returns NULL. So one check at
 * the end is enough.
 */
struct kw_config_text {
    char *data; /* own */
    size_t len, cap;
    bool failed;
};

void kw_config_text_append(struct kw_config_text *text, const void *bytes, size_t len);
void kw_config_text_puts(struct kw_config_text *text, const char *string);
void kw_config_text_word(struct kw_config_text *text, const char *word, size_t len); /* adds quotes where needed */
char *kw_config_text_take(struct kw_config_text *text); /* own; NULL: memory was exhausted. Leaves the text empty */
void kw_config_text_deinit(struct kw_config_text *text);

struct kw_config_words {
    /* Own; each word is NUL-terminated and may contain NULs; one allocation with the words' bytes. */
    struct kw_arg *word;
    size_t count;
};

/*
 * Splits a line into words as sdssplitargs does. Returns 0, KW_EINVALID (unbalanced quotes) or KW_ENOMEM. Free the
 * words with kw_config_words_deinit.
 */
int kw_config_words_split(struct kw_config_words *words, const char *text, size_t len);
void kw_config_words_deinit(struct kw_config_words *words);

/* ---- value.c ---- */

bool kw_config_is_text(const struct kw_config_row *row);
bool kw_config_is_secret(const struct kw_config_row *row);
void kw_config_range(const struct kw_config_row *row, long long *min, long long *max);
bool kw_config_parse_int(const char *text, size_t len, int base, long long *value);
int kw_config_name_index(const char *const *names, const char *text, size_t len); /* -1 when there is none */
void kw_config_names_join(const char *const *names, const char *between, char *buf, size_t size);
/* Prints a size as CONFIG REWRITE does: "1gb" where that is exact. */
void kw_config_format_bytes(long long value, char *buf, size_t size);

size_t kw_config_field_size(const struct kw_config_row *row); /* bytes of the field in the settings struct */
/* The value that is in the settings now. Its text is borrowed. */
struct kw_config_value kw_config_value_peek(const struct kw_config *cfg, const struct kw_config_row *row);
void kw_config_value_swap(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value *value);
void kw_config_value_deinit(const struct kw_config_row *row, struct kw_config_value *value); /* wipes secrets */
bool kw_config_value_same(const struct kw_config_row *row, const struct kw_config_value *a,
                          const struct kw_config_value *b);

/*
 * Makes a value from the words of one line, or the arguments of one option. The entries of a table are merged into
 * `base`; other types ignore it. Returns 0, and *value is the caller's; otherwise `why` has the reason.
 */
int kw_config_value_parse(const struct kw_config_row *row, const struct kw_arg *words, size_t count, const char *base,
                          bool hooks, struct kw_config_value *value, char *why, size_t why_size);
/* Makes a value from a single text, as CONFIG SET and the defaults give it. */
int kw_config_value_parse_text(const struct kw_config_row *row, const char *text, size_t len, const char *base,
                               bool hooks, struct kw_config_value *value, char *why, size_t why_size);
/* Prints a value as CONFIG GET does. Own; NULL when memory is exhausted. */
char *kw_config_value_format(const struct kw_config_row *row, const struct kw_config_value *value);

/* ---- config/table.c ---- */

bool kw_config_table_keyed(const struct kw_config_row *row); /* the table has one entry for each name */
int kw_config_list_parse(const struct kw_config_row *row, const struct kw_arg *words, size_t count, bool hooks,
                         char **out, char *why, size_t why_size);
int kw_config_table_parse(const struct kw_config_row *row, const struct kw_arg *words, size_t count, const char *base,
                          bool hooks, char **out, char *why, size_t why_size);
/* Returns the entry of `table` (NULL: empty) with the same first word as `entry`; its data is NULL if there is none. */
struct kw_arg kw_config_table_find(const char *table, struct kw_arg entry);

/* ---- config/secret.c ---- */

/*
 * Reads secrets from environment variables with the names of their directives. Returns what kw_config_load_args
 * returns.
 */
int kw_config_load_environment(struct kw_config *cfg, struct kw_config_error *err);

/* ---- config/file.c ---- */

/*
 * Parses the words of one directive and stores the value. `where` and `option_prefix` ("" or "--") are for the error
 * text.
 */
int kw_config_take(struct kw_config *cfg, const char *where, const char *option_prefix, const struct kw_arg *words,
                   size_t count, struct kw_config_error *err);
/*
 * Like kw_config_load_text, but `include` is allowed, relative to the folder of `path` (NULL: the working directory).
 */
int kw_config_load_text_at(struct kw_config *cfg, const char *source, const char *path, const char *text, size_t len,
                           struct kw_config_error *err);
int kw_config_load_stdin(struct kw_config *cfg, struct kw_config_error *err);

#endif
