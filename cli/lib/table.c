/*
 * A table keeps all cells in one NUL-separated string, and measures them when it is printed. The cells are quoted
 * (base/printable.h), and each of their characters counts as one column.
 */
#include "cli/lib/table.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/printable.h"
#include "base/utf8.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum { GAP = 2, LAST_MIN_WIDTH = 8 };

void kw_cli_table_text(struct kw_cli_table *table, const char *text) {
    if (text[0] == '\0') text = "-";
    kw_printable_append(&table->all, kw_arg_of(text));
    kw_str_append(&table->all, "", 1);
    table->cells++;
}

void kw_cli_table_row(struct kw_cli_table *table, const char *const *cells) {
    for (unsigned i = 0; table->titles[i] != NULL; i++) kw_cli_table_text(table, cells[i] != NULL ? cells[i] : "");
}

void kw_cli_table_number(struct kw_cli_table *table, long long number) {
    kw_cli_table_format(table, "%lld", number);
}

void kw_cli_table_format(struct kw_cli_table *table, const char *fmt, ...) {
    char text[256];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_cli_table_text(table, text);
}

static const char *title_text(const char *title) {
    return title[0] == '>' ? title + 1 : title;
}

static size_t width_of(const char *cell) {
    size_t width = 0;
    for (struct kw_arg rest = kw_arg_of(cell); rest.len > 0; width++) {
        size_t len = kw_utf8_decode(rest, NULL);
        KW_ASSERT(len > 0);
        rest = (struct kw_arg){rest.data + len, rest.len - len};
    }
    return width;
}

/* Prints one cell. The last cell of a row is not padded, and is truncated to `last_max`. */
static void cell_print(const struct kw_cli_table *table, unsigned column, const char *text, const size_t *widths,
                       size_t last_max, struct kw_str *out) {
    bool last = table->titles[column + 1] == NULL;
    size_t len = width_of(text);
    int pad = (int)(widths[column] - len);
    if (table->titles[column][0] == '\0') return;
    if (column > 0) kw_str_printf(out, "%*s", GAP, "");
    if (table->titles[column][0] == '>') {
        kw_str_printf(out, "%*s%s", pad, "", text);
    } else if (last && len > last_max) {
        char start[KW_CLI_TEXT_SIZE];
        kw_printable_copy(start, last_max - 2 < sizeof(start) ? last_max - 2 : sizeof(start), kw_arg_of(text));
        kw_str_printf(out, "%s...", start);
    } else {
        kw_str_printf(out, "%s%*s", text, last ? 0 : pad, "");
    }
    if (last) kw_str_append_text(out, "\n");
}

void kw_cli_table_print(struct kw_cli_table *table, unsigned width, struct kw_str *out) {
    size_t widths[KW_CLI_TABLE_COLUMNS_MAX] = {0}, before_last = 0, last_max = SIZE_MAX;
    unsigned columns = 0;
    while (table->titles[columns] != NULL) columns++;
    KW_ASSERT(columns > 0 && columns <= KW_CLI_TABLE_COLUMNS_MAX);
    KW_ASSERT(table->cells % columns == 0); /* every row is complete */
    for (unsigned i = 0; i < columns; i++) widths[i] = strlen(title_text(table->titles[i]));
    const char *cell = table->all.data;
    for (unsigned i = 0; i < table->cells; i++, cell += strlen(cell) + 1) {
        if (width_of(cell) > widths[i % columns]) widths[i % columns] = width_of(cell);
    }
    for (unsigned i = 0; i + 1 < columns; i++) before_last += table->titles[i][0] != '\0' ? widths[i] + GAP : 0;
    if (width > 0) last_max = width > before_last + LAST_MIN_WIDTH ? width - before_last : LAST_MIN_WIDTH;

    for (unsigned i = 0; i < columns; i++) cell_print(table, i, title_text(table->titles[i]), widths, last_max, out);
    cell = table->all.data;
    for (unsigned i = 0; i < table->cells; i++, cell += strlen(cell) + 1)
        cell_print(table, i % columns, cell, widths, last_max, out);
    kw_str_deinit(&table->all);
}

void kw_cli_table_output(struct kw_cli_table *table, unsigned width) {
    struct kw_str out = {0};
    kw_cli_table_print(table, width, &out);
    kw_report_output(&out);
}

void kw_cli_table_section(struct kw_cli_table *table, const char *heading, struct kw_str *out) {
    if (table->cells == 0) return;
    kw_str_append_text(out, heading);
    kw_cli_table_print(table, kw_cli_screen_width(), out);
}
