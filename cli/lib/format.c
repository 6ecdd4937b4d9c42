/*
 * Formats text, tables and JSON. A word that is longer than a line is not split.
 *
 * A table keeps all cells in one NUL-separated string, and measures them when it is printed. Bytes other than printable
 * ASCII are replaced, so each byte is one column and stored text cannot send control codes to the terminal.
 */
#include "cli/lib/format.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

/* ---- Paragraphs and amounts */

/* Returns the length of the longest prefix that fits in `columns` and ends at a word boundary. */
static size_t wrap_point(const char *line, size_t len, size_t columns) {
    size_t end = columns;
    if (len <= columns) return len;
    while (end > 0 && line[end] != ' ') end--;
    return end > 0 ? end : len;
}

void kw_cli_paragraph_print(struct kw_str *out, const char *mark, struct kw_arg text) {
    size_t indent = strlen(mark), width = kw_cli_screen_width();
    size_t columns = width > indent ? width - indent : SIZE_MAX;
    if (text.len > 0) kw_str_append_text(out, mark);
    for (size_t part; text.len > 0; text.data += part, text.len -= part) {
        while (*text.data == ' ' && text.len > 1) text.data++, text.len--;
        part = wrap_point(text.data, text.len, columns);
        kw_str_printf(out, "%.*s\n%*s", (int)part, text.data, part < text.len ? (int)indent : 0, "");
    }
}

void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text) {
    for (struct kw_arg rest = {text->data, text->len}; rest.len > 0;)
        kw_cli_paragraph_print(out, mark, kw_arg_cut(&rest, '\n'));
}

void kw_cli_line_add(struct kw_str *text, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(text, fmt, args);
    va_end(args);
    kw_str_append_text(text, "\n");
}

const char *kw_cli_amount_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes) {
    static const char *const units[] = {"B", "KB", "MB", "GB", "TB"};
    double amount = (double)bytes;
    size_t unit = 0;
    for (; amount >= 1000 && unit + 1 < KW_ARRAY_LEN(units); unit++) amount /= 1024;
    (void)snprintf(out, KW_CLI_AMOUNT_SIZE, unit == 0 || amount >= 100 ? "%.0f %s" : "%.1f %s", amount, units[unit]);
    return out;
}

const char *kw_cli_amount_time(char out[KW_CLI_AMOUNT_SIZE], double us) {
    if (us <= 0)
        out[0] = '\0';
    else if (us < 1000)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.0fus", us);
    else if (us < 1000000)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, us < 10000 ? "%.1fms" : "%.0fms", us / 1000);
    else
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.1fs", us / 1000000);
    return out;
}

const char *kw_cli_text(char out[KW_CLI_TEXT_SIZE], const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(out, KW_CLI_TEXT_SIZE, fmt, args);
    va_end(args);
    return out;
}

double kw_cli_amount_percent(unsigned long long part, unsigned long long total) {
    return total == 0 ? 0 : 100.0 * (double)part / (double)total;
}

/* ---- Tables */

enum { GAP = 2, LAST_MIN_WIDTH = 8 };

void kw_cli_table_text(struct kw_cli_table *table, const char *text) {
    if (text[0] == '\0') text = "-";
    size_t len = strlen(text), at = table->all.len;
    kw_str_append(&table->all, text, len + 1);
    for (size_t i = 0; i < len; i++) {
        char c = table->all.data[at + i];
        if (c < ' ' || c > '~') table->all.data[at + i] = '?';
    }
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

/* Prints one cell. The last cell of a row is not padded, and is truncated to `last_max`. */
static void cell_print(const struct kw_cli_table *table, unsigned column, const char *text, const size_t *widths,
                       size_t last_max, struct kw_str *out) {
    bool last = table->titles[column + 1] == NULL;
    size_t len = strlen(text);
    int pad = (int)(widths[column] - len);
    if (table->titles[column][0] == '\0') return;
    if (column > 0) kw_str_printf(out, "%*s", GAP, "");
    if (table->titles[column][0] == '>') {
        kw_str_printf(out, "%*s%s", pad, "", text);
    } else if (last && len > last_max) {
        kw_str_printf(out, "%.*s...", (int)last_max - 3, text);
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
        if (strlen(cell) > widths[i % columns]) widths[i % columns] = strlen(cell);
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
    kw_cli_output(&out);
}

void kw_cli_table_section(struct kw_cli_table *table, const char *heading, struct kw_str *out) {
    if (table->cells == 0) return;
    kw_str_append_text(out, heading);
    kw_cli_table_print(table, kw_cli_screen_width(), out);
}

/* ---- JSON */

json_t *kw_cli_json_lines(const struct kw_str *text) {
    json_t *lines = json_array();
    for (size_t at = 0, len; at < text->len; at += len + 1) {
        len = strcspn(text->data + at, "\n");
        json_array_append_new(lines, kw_json_bytes(text->data + at, len));
    }
    return lines;
}

static json_t *convert_list(const redisReply *list, json_t *(*convert)(const redisReply *)) {
    json_t *array = json_array();
    KW_REDIS_FOREACH (item, list) json_array_append_new(array, convert(item));
    return array;
}

json_t *kw_cli_json_value(const redisReply *reply) {
    switch (reply != NULL ? reply->type : REDIS_REPLY_NIL) {
    case REDIS_REPLY_INTEGER: return json_integer(reply->integer);
    case REDIS_REPLY_STRING:
    case REDIS_REPLY_STATUS:
    case REDIS_REPLY_ERROR: return kw_json_bytes(reply->str, reply->len);
    case REDIS_REPLY_ARRAY: return convert_list(reply, kw_cli_json_value);
    default: return json_null();
    }
}

json_t *kw_cli_json_map(const redisReply *map) {
    json_t *object = json_object();
    for (size_t i = 0; i + 1 < kw_redis_len(map); i += 2)
        kw_json_set_bytes(object, map->element[i]->str, map->element[i]->len, kw_cli_json_value(map->element[i + 1]));
    return object;
}

json_t *kw_cli_json_maps(const redisReply *list) {
    return convert_list(list, kw_cli_json_map);
}

json_t *kw_cli_json_add(json_t *object, const char *format, ...) {
    va_list args;
    va_start(args, format);
    int rc = json_object_update_new(object, json_vpack_ex(NULL, 0, format, args));
    va_end(args);
    KW_ASSERT(rc == 0);
    return object;
}

static int append_chunk(const char *bytes, size_t len, void *out) {
    kw_str_append(out, bytes, len);
    return 0;
}

/* With 15 digits, a number such as 0.1 is printed without its binary rounding error. */
void kw_cli_json_append(struct kw_str *out, json_t *value) {
    int rc = json_dump_callback(value, append_chunk, out, JSON_ENCODE_ANY | JSON_REAL_PRECISION(15));
    KW_ASSERT(rc == 0);
    json_decref(value);
}

static bool printed;

bool kw_cli_json_was_printed(void) {
    return printed;
}

void kw_cli_json_print(json_t *value) {
    struct kw_str out = {0};
    printed = true;
    kw_cli_json_append(&out, value);
    kw_str_append_text(&out, "\n");
    kw_cli_output(&out);
}
