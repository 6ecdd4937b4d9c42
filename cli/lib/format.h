/* Formats output as paragraphs, amounts, tables and JSON. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/json.h"
#include "base/str.h"

/* ---- Paragraphs and amounts */

/* Appends `mark`, such as "  ! ", and `text` with a hanging indent, wrapped to `width` columns (0 for no limit). */
void kw_cli_paragraph_print(struct kw_str *out, const char *mark, const char *text, size_t len, unsigned width);

/* Appends each line of `text` as such a paragraph. */
void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text, unsigned width);

/* Appends a line and its newline to `text`. */
void kw_cli_line_add(struct kw_str *text, const char *fmt, ...) KW_PRINTF(2, 3);

enum { KW_CLI_AMOUNT_SIZE = 24 };

/* Formats a size such as "1.5 GB", in powers of 1024 like Redis. Returns `out`. */
const char *kw_cli_amount_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes);

/* Formats a duration such as "33us", "1.1ms" or "2.0s". Returns `out`. */
const char *kw_cli_amount_time(char out[KW_CLI_AMOUNT_SIZE], double us);

/* Returns `part` as a percentage of `total`, or 0 if `total` is 0. */
double kw_cli_amount_percent(unsigned long long part, unsigned long long total);

/* ---- Tables */

/*
 * Add cells row by row. Each column is as wide as its contents, and the last one is truncated if the table must fit a
 * width.
 */

enum { KW_CLI_TABLE_COLUMNS_MAX = 12 };

/* Set `titles` and leave the rest zero. A table without cells owns no memory. */
struct kw_cli_table {
    const char *titles[KW_CLI_TABLE_COLUMNS_MAX + 1]; /* borrowed; a leading '>' aligns the column to the right */
    size_t cells;                                     /* number added so far */
    struct kw_str all;                                /* owned; all cells in order, each NUL-terminated */
};

/* Adds the next cell. Empty text is shown as "-". */
void kw_cli_table_text(struct kw_cli_table *table, const char *text);
void kw_cli_table_number(struct kw_cli_table *table, long long number);
void kw_cli_table_format(struct kw_cli_table *table, const char *fmt, ...) KW_PRINTF(2, 3); /* truncates to 255 bytes */

/* These fit the table to `width` columns (0 for no limit), append it to `out` or print it, and free its cells. */
void kw_cli_table_print(struct kw_cli_table *table, unsigned width, struct kw_str *out);
void kw_cli_table_output(struct kw_cli_table *table, unsigned width);

/* Fills the rest of the current row with empty cells. */
void kw_cli_table_end_row(struct kw_cli_table *table);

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
