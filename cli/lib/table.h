/*
 * A table for people: cells are added one after the other, row by row, and
 * columns become as wide as what is in them. Where a width is given, the last
 * column is cut to fit it. Main thread.
 */
#ifndef KW_CLI_LIB_TABLE_H
#define KW_CLI_LIB_TABLE_H

#include "base/base.h"
#include "base/str.h"

enum { KW_CLI_GRID_COLUMNS_MAX = 12 };

/* Set `titles` and leave the rest zero. A table without cells owns no memory. */
struct kw_cli_grid {
    const char *titles[KW_CLI_GRID_COLUMNS_MAX + 1]; /* borrowed; a leading '>' aligns the column to the right */
    size_t cells;                                    /* so far */
    struct kw_str all;                               /* own; every cell with its NUL, in order */
};

/* The next cell; an empty text shows as "-". */
void kw_cli_grid_text(struct kw_cli_grid *grid, const char *text);
void kw_cli_grid_number(struct kw_cli_grid *grid, long long number);
void kw_cli_grid_format(struct kw_cli_grid *grid, const char *fmt, ...) KW_PRINTF(2, 3); /* cut at 255 bytes */

/* These fit the table to `width` columns (0 for no limit), append it to `out` or print it, and free its cells. */
void kw_cli_grid_print(struct kw_cli_grid *grid, unsigned width, struct kw_str *out);
void kw_cli_grid_output(struct kw_cli_grid *grid, unsigned width);

/* Fills the rest of the current row with empty cells. */
void kw_cli_grid_end_row(struct kw_cli_grid *grid);

#endif
