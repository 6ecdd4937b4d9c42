/* Generates --help from the directive table. The caller checks ferror(). */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/config/internal.h"
#include "base/duration.h"

enum { HELP_INDENT = 6, HELP_COLUMNS = 80 };

static void print_number(char *buf, size_t size, const struct kw_config_row *row, long long value) {
    if (row->type == KW_CONFIG_BYTES) {
        kw_config_format_bytes(value, buf, size);
    } else {
        snprintf(buf, size, row->flags & KW_CONFIG_OCTAL ? "%llo" : "%lld", value);
    }
}

static void describe_range(const struct kw_config_row *row, char *buf, size_t size) {
    char low[32], high[32];
    long long min, max;
    kw_config_range(row, &min, &max);
    const char *kind = row->type == KW_CONFIG_BYTES ? "size" : (row->flags & KW_CONFIG_OCTAL ? "octal" : "integer");
    if (kw_duration_unit(row->unit)) kind = "duration";
    print_number(low, sizeof(low), row, min);
    print_number(high, sizeof(high), row, max);
    if (max == LLONG_MAX) {
        snprintf(buf, size, "%s, %s or more", kind, low);
    } else {
        snprintf(buf, size, "%s, %s to %s", kind, low, high);
    }
}

/* Describes the fields of a table entry: "<normal|pubsub> <size> <size> <integer>". */
static void describe_shape(const struct kw_config_row *row, char *buf, size_t size) {
    size_t used = 0;
    buf[0] = '\0';
    if (!row->shape) {
        snprintf(buf, size, "arguments; may be repeated");
        return;
    }
    for (const char *letter = row->shape; *letter && used < size; letter++) {
        char names[200] = "text";
        if (*letter == 'e') kw_config_names_join(row->names, "|", names, sizeof(names));
        const char *field = *letter == 'b' ? "size" : *letter == 'i' ? "integer" : *letter == 'd' ? "seconds" : names;
        int n = snprintf(buf + used, size - used, "%s<%s>", used ? " " : "", field);
        used += (size_t)n;
    }
    if (used < size) snprintf(buf + used, size - used, "; may be repeated");
}

void kw_config_describe_type(const struct kw_config_row *row, char *buf, size_t size) {
    switch (row->type) {
    case KW_CONFIG_BOOL: snprintf(buf, size, "yes or no"); break;
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: describe_range(row, buf, size); break;
    case KW_CONFIG_ENUM: kw_config_names_join(row->names, ", ", buf, size); break;
    case KW_CONFIG_STRING: snprintf(buf, size, "text"); break;
    case KW_CONFIG_SECRET: snprintf(buf, size, "text, secret"); break;
    case KW_CONFIG_LIST: snprintf(buf, size, "list, separated by spaces or commas"); break;
    case KW_CONFIG_TABLE: describe_shape(row, buf, size); break;
    }
}

void kw_config_print_default(const struct kw_config_row *row, const char *separator, FILE *to) {
    for (const char *c = row->value; *c; c++) {
        if (*c == '\n') {
            fputs(separator, to);
        } else {
            fputc(*c, to);
        }
    }
}

void kw_config_print_paragraph(const char *text, int indent, size_t columns, FILE *to) {
    size_t width = columns - (size_t)indent - 1; /* leaves room for the period */
    while (strlen(text) > width) {
        size_t len = width;
        while (len > 0 && text[len] != ' ') len--;
        if (len == 0) break;
        fprintf(to, "%*s%.*s\n", indent, "", (int)len, text);
        text += len + 1;
    }
    size_t len = strlen(text);
    fprintf(to, "%*s%s%s\n", indent, "", text, len > 0 && text[len - 1] == '.' ? "" : ".");
}

void kw_config_help(const struct kw_config *cfg, FILE *to) {
    char type[512];
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        kw_config_describe_type(row, type, sizeof(type));
        fprintf(to, "  --%s <%s>%s%s\n", row->name, type, row->unit ? " " : "", row->unit ? row->unit : "");
        kw_config_print_paragraph(row->help, HELP_INDENT, HELP_COLUMNS, to);
        fprintf(to, "%*s(default: %s", HELP_INDENT, "", row->value[0] ? "" : "unset");
        kw_config_print_default(row, "; ", to);
        fprintf(to, "%s)\n", row->flags & KW_CONFIG_MUTABLE ? "" : "; changes require a restart");
    }
}
