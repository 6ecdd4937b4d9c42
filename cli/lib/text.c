/* Formats text into the caller's buffer. No I/O. A word that is longer than a line is not split. */
#include "cli/lib/text.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"

/* Returns the length of the longest prefix that fits in `columns` and ends at a word boundary. */
static size_t wrap_point(const char *line, size_t len, size_t columns) {
    size_t end = columns;
    if (len <= columns) return len;
    while (end > 0 && line[end] != ' ') end--;
    return end > 0 ? end : len;
}

void kw_cli_paragraph_print(struct kw_str *out, const char *mark, const char *text, size_t len, unsigned width) {
    size_t indent = strlen(mark);
    size_t columns = width > indent ? width - indent : SIZE_MAX;
    if (len > 0) kw_str_append_text(out, mark);
    for (size_t part; len > 0; text += part, len -= part) {
        while (*text == ' ' && len > 1) text++, len--;
        part = wrap_point(text, len, columns);
        kw_str_printf(out, "%.*s\n%*s", (int)part, text, part < len ? (int)indent : 0, "");
    }
}

void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text, unsigned width) {
    for (size_t at = 0, len; at < text->len; at += len + 1) {
        len = strcspn(text->data + at, "\n");
        kw_cli_paragraph_print(out, mark, text->data + at, len, width);
    }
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
    if (us < 1000)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.0fus", us);
    else if (us < 1000000)
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, us < 10000 ? "%.1fms" : "%.0fms", us / 1000);
    else
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%.1fs", us / 1000000);
    return out;
}

double kw_cli_amount_percent(unsigned long long part, unsigned long long total) {
    return total == 0 ? 0 : 100.0 * (double)part / (double)total;
}
