/* Formats output as paragraphs, amounts, tables and JSON. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "base/json.h"
#include "base/str.h"

/* ---- Paragraphs and amounts */

/* Appends `mark`, such as "  ! ", and `text` with a hanging indent, wrapped to the width of the terminal. */
void kw_cli_paragraph_print(struct kw_str *out, const char *mark, struct kw_arg text);

/* Appends each line of `text` as such a paragraph. */
void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text);

/* Appends a line and its newline to `text`. */
void kw_cli_line_add(struct kw_str *text, const char *fmt, ...) KW_PRINTF(2, 3);

enum { KW_CLI_AMOUNT_SIZE = 24 };

/* Formats a size such as "1.5 GB", in powers of 1024 like Redis. Returns `out`. */
const char *kw_cli_amount_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes);

/* Formats a duration such as "33us", "1.1ms" or "2.0s", and 0 as "". Returns `out`. */
const char *kw_cli_amount_time(char out[KW_CLI_AMOUNT_SIZE], double us);

enum { KW_CLI_TEXT_SIZE = 1024 };

/* Like snprintf(), but returns `out`. */
const char *kw_cli_text(char out[KW_CLI_TEXT_SIZE], const char *fmt, ...) KW_PRINTF(2, 3);

/* These format a function's argument. The text is valid until the end of the enclosing block or `if` branch. */
#define KW_CLI_TEXT(...)            kw_cli_text((char[KW_CLI_TEXT_SIZE]){0}, __VA_ARGS__)
#define KW_CLI_NUMBER(number)       KW_CLI_TEXT("%lld", (long long)(number))
#define KW_CLI_PERCENT(part, total) KW_CLI_TEXT("%.1f%%", kw_cli_amount_percent(part, total))
#define KW_CLI_BYTES(bytes)         kw_cli_amount_bytes((char[KW_CLI_AMOUNT_SIZE]){0}, (unsigned long long)(bytes))
#define KW_CLI_TIME(us)             kw_cli_amount_time((char[KW_CLI_AMOUNT_SIZE]){0}, (double)(us))

/* Returns `part` as a percentage of `total`, or 0 if `total` is 0. */
double kw_cli_amount_percent(unsigned long long part, unsigned long long total);

/* ---- Tables */

/*
 * Add cells row by row. Each column is as wide as its contents, and the last one is truncated if the table must fit a
 * width. Any other column is hidden if its title is empty.
 */

enum { KW_CLI_TABLE_COLUMNS_MAX = 12 };

/* Set `titles` and leave the rest zero. A table without cells owns no memory. */
struct kw_cli_table {
    const char *titles[KW_CLI_TABLE_COLUMNS_MAX + 1]; /* borrowed; a leading '>' aligns the column to the right */
    size_t cells;                                     /* number added so far */
    struct kw_str all;                                /* owned; all cells in order, each NUL-terminated */
};

/* Adds a row of texts. A cell that is missing, NULL or empty is shown as "-". */
#define KW_CLI_ROW(table, ...) kw_cli_table_row(table, (const char *[KW_CLI_TABLE_COLUMNS_MAX]){__VA_ARGS__})
void kw_cli_table_row(struct kw_cli_table *table, const char *const *cells);

/* Adds the next cell. Empty text is shown as "-". */
void kw_cli_table_text(struct kw_cli_table *table, const char *text);
void kw_cli_table_number(struct kw_cli_table *table, long long number);
void kw_cli_table_format(struct kw_cli_table *table, const char *fmt, ...) KW_PRINTF(2, 3); /* truncates to 255 bytes */

/* These fit the table to `width` columns (0 for no limit), append it to `out` or print it, and free its cells. */
void kw_cli_table_print(struct kw_cli_table *table, unsigned width, struct kw_str *out);
void kw_cli_table_output(struct kw_cli_table *table, unsigned width);
/* Appends `heading` and the table, fitted to the terminal, unless the table has no rows. Frees its cells. */
void kw_cli_table_section(struct kw_cli_table *table, const char *heading, struct kw_str *out);

/* ---- JSON */

/*
 * Functions that return a value return a new reference, and functions that take a `value` consume it. In strings,
 * U+FFFD replaces bytes that are not UTF-8. Pass text that may contain such bytes to json_pack as "o" with
 * kw_json_text, because "s" rejects it.
 */

json_t *kw_cli_json_lines(const struct kw_str *text); /* an array with one string per line */
json_t *kw_cli_json_value(const redisReply *reply);   /* a number, string, array or null */
json_t *kw_cli_json_map(const redisReply *map);       /* an object, from a flat array of names and values */
json_t *kw_cli_json_maps(const redisReply *list);     /* an array of such objects; empty for NULL */

/* Appends the members of the object that json_pack builds from `format`. Returns `object`. */
json_t *kw_cli_json_add(json_t *object, const char *format, ...);

/* These format `value` on one line. kw_cli_json_print writes the line to standard output and flushes it. */
void kw_cli_json_append(struct kw_str *out, json_t *value);
void kw_cli_json_print(json_t *value);

/* Returns true once kw_cli_json_print has been called. */
bool kw_cli_json_was_printed(void);
