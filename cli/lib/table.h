/* Formats tables. Main thread. */
#pragma once

#include "base/str.h"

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
