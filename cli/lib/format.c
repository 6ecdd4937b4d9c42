/* Formats paragraphs and amounts. A word that is longer than a line is not split. */
#include "cli/lib/format.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/printable.h"
#include "cli/lib/screen.h"

/* Returns the length of the longest prefix that fits in `columns` and ends at a word boundary. */
static size_t wrap_point(const char *line, size_t len, size_t columns) {
    size_t end = columns;
    if (len <= columns) return len;
    while (end > 0 && line[end] != ' ') end--;
    return end > 0 ? end : len;
}

void kw_cli_format_paragraph(struct kw_str *out, const char *mark, struct kw_arg raw) {
    struct kw_str quoted = {0};
    kw_printable_append(&quoted, raw);
    struct kw_arg text = {quoted.data, quoted.len};
    size_t indent = strlen(mark), width = kw_cli_screen_width();
    size_t columns = width > indent ? width - indent : SIZE_MAX;
    if (text.len > 0) kw_str_append_text(out, mark);
    for (size_t part; text.len > 0; text.data += part, text.len -= part) {
        while (*text.data == ' ' && text.len > 1) text.data++, text.len--;
        part = wrap_point(text.data, text.len, columns);
        kw_str_printf(out, "%.*s\n%*s", (int)part, text.data, part < text.len ? (int)indent : 0, "");
    }
    kw_str_deinit(&quoted);
}

void kw_cli_format_paragraphs(struct kw_str *out, const char *mark, const struct kw_str *text) {
    for (struct kw_arg rest = {text->data, text->len}; rest.len > 0;)
        kw_cli_format_paragraph(out, mark, kw_arg_cut(&rest, '\n'));
}

void kw_cli_format_line(struct kw_str *text, const char *fmt, ...) {
    struct kw_str line = {0};
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(&line, fmt, args);
    va_end(args);
    kw_printable_append(text, (struct kw_arg){line.data, line.len});
    kw_str_deinit(&line);
    kw_str_append_text(text, "\n");
}

const char *kw_cli_format_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes) {
    static const char *const units[] = {"B", "KB", "MB", "GB", "TB"};
    double amount = (double)bytes;
    size_t unit = 0;
    for (; amount >= 999.5 && unit + 1 < KW_ARRAY_LEN(units); unit++) amount /= 1024;
    (void)snprintf(out, KW_CLI_AMOUNT_SIZE, unit == 0 || amount >= 99.95 ? "%.0f %s" : "%.1f %s", amount, units[unit]);
    return out;
}

/* The limits allow for rounding, so that 999.7 is "1.0ms" and not "1000us". */
const char *kw_cli_format_time(char out[KW_CLI_AMOUNT_SIZE], double us) {
    if (us <= 0)
        out[0] = '\0';
    else if (us < 999.5)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.0fus", us);
    else if (us < 999500)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, us < 9950 ? "%.1fms" : "%.0fms", us / 1000);
    else
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.1fs", us / 1000000);
    return out;
}

const char *kw_cli_format_text(char out[KW_CLI_TEXT_SIZE], const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(out, KW_CLI_TEXT_SIZE, fmt, args);
    va_end(args);
    return out;
}

const char *kw_cli_format_printable(char out[KW_CLI_TEXT_SIZE], const char *text) {
    kw_printable_copy(out, KW_CLI_TEXT_SIZE, kw_arg_of(text));
    return out;
}

double kw_cli_format_percent(unsigned long long part, unsigned long long total) {
    return total == 0 ? 0 : 100.0 * (double)part / (double)total;
}
