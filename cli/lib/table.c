/*
 * Prints tables. All cells are kept in one string, separated by NUL, and
 * measured when the table is printed. Other characters than printable ASCII are
 * replaced: so a byte is a column, and stored text cannot send control codes to
 * the terminal.
 */
#include "cli/lib/table.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "cli/lib/report.h"

enum { GAP = 2, LAST_LEAST = 8 };

void kw_cli_grid_text(struct kw_cli_grid *grid, const char *text) {
    if (text[0] == '\0') text = "-";
    size_t len = strlen(text), at = grid->all.len;
    kw_str_append(&grid->all, text, len + 1);
    for (size_t i = 0; i < len; i++) {
        char c = grid->all.data[at + i];
        if (c < ' ' || c > '~') grid->all.data[at + i] = '?';
    }
    grid->cells++;
}

void kw_cli_grid_number(struct kw_cli_grid *grid, long long number) {
    kw_cli_grid_format(grid, "%lld", number);
}

void kw_cli_grid_format(struct kw_cli_grid *grid, const char *fmt, ...) {
    char text[256];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_cli_grid_text(grid, text);
}

static const char *title_text(const char *title) {
    return title[0] == '>' ? title + 1 : title;
}

/* One cell; the last of a row carries no blanks behind it, and is cut at `last_max`. */
static void cell_print(const struct kw_cli_grid *grid, unsigned column, const char *text, const size_t *widths,
                       size_t last_max, struct kw_str *out) {
    bool last = grid->titles[column + 1] == NULL;
    size_t len = strlen(text);
    int pad = (int)(widths[column] - len);
    if (column > 0) kw_str_printf(out, "%*s", GAP, "");
    if (grid->titles[column][0] == '>') {
        kw_str_printf(out, "%*s%s", pad, "", text);
    } else if (last && len > last_max) {
        kw_str_printf(out, "%.*s...", (int)last_max - 3, text);
    } else {
        kw_str_printf(out, "%s%*s", text, last ? 0 : pad, "");
    }
    if (last) kw_str_append_text(out, "\n");
}

static unsigned count_columns(const struct kw_cli_grid *grid) {
    unsigned count = 1;
    while (grid->titles[count] != NULL) count++;
    return count;
}

void kw_cli_grid_end_row(struct kw_cli_grid *grid) {
    while (grid->cells % count_columns(grid) != 0) kw_cli_grid_text(grid, "");
}

void kw_cli_grid_print(struct kw_cli_grid *grid, unsigned width, struct kw_str *out) {
    size_t widths[KW_CLI_GRID_COLUMNS_MAX] = {0}, before_last = 0, last_max = SIZE_MAX;
    unsigned columns = count_columns(grid);
    for (unsigned i = 0; i < columns; i++) widths[i] = strlen(title_text(grid->titles[i]));
    const char *cell = grid->all.data;
    for (unsigned i = 0; i < grid->cells; i++, cell += strlen(cell) + 1) {
        if (strlen(cell) > widths[i % columns]) widths[i % columns] = strlen(cell);
    }
    for (unsigned i = 0; i + 1 < columns; i++) before_last += widths[i] + GAP;
    if (width > 0) last_max = width > before_last + LAST_LEAST ? width - before_last : LAST_LEAST;

    for (unsigned i = 0; i < columns; i++) cell_print(grid, i, title_text(grid->titles[i]), widths, last_max, out);
    cell = grid->all.data;
    for (unsigned i = 0; i < grid->cells; i++, cell += strlen(cell) + 1)
        cell_print(grid, i % columns, cell, widths, last_max, out);
    kw_str_deinit(&grid->all);
}

void kw_cli_grid_output(struct kw_cli_grid *grid, unsigned width) {
    struct kw_str out = {0};
    kw_cli_grid_print(grid, width, &out);
    kw_cli_output(&out);
}
