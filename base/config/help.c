/* Generates --help from the directive table. The caller checks ferror(). */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/config/internal.h"
#include "base/duration.h"

enum { HELP_INDENT = 6, HELP_COLUMNS = 80 };

static void append_number(struct kw_str *out, const struct kw_config_row *row, long long value) {
    if (row->type == KW_CONFIG_BYTES) {
        kw_str_append_text(out, kw_config_syntax_format_bytes(value, (char[KW_CONFIG_NUMBER_SIZE]){0}));
    } else {
        kw_str_printf(out, row->flags & KW_CONFIG_OCTAL ? "%llo" : "%lld", value);
    }
}

static void describe_range(const struct kw_config_row *row, struct kw_str *out) {
    const char *kind = row->type == KW_CONFIG_BYTES ? "size" : (row->flags & KW_CONFIG_OCTAL ? "octal" : "integer");
    bool has_max = kw_config_value_max(row) < LLONG_MAX;
    kw_str_printf(out, "%s, ", kw_duration_unit(row->unit) ? "duration" : kind);
    append_number(out, row, row->min);
    kw_str_append_text(out, has_max ? " to " : " or more");
    if (has_max) append_number(out, row, row->max);
}

/* Describes the fields of a table entry: "<normal|pubsub> <size> <size> <integer>". */
static void describe_shape(const struct kw_config_row *row, struct kw_str *out) {
    static const char *const fields[] = {
        ['b'] = "size", ['d'] = "seconds", ['e'] = "", ['i'] = "integer", ['s'] = "text"};
    for (size_t i = 0; row->shape && row->shape[i]; i++) {
        kw_str_append_text(out, i ? " <" : "<");
        if (row->shape[i] == 'e') kw_config_value_append_names(out, row, "|");
        kw_str_printf(out, "%s>", fields[(unsigned char)row->shape[i]]);
    }
    kw_str_printf(out, "%s; may be repeated", row->shape ? "" : "arguments");
}

void kw_config_help_describe_type(const struct kw_config_row *row, struct kw_str *out) {
    switch (row->type) {
    case KW_CONFIG_BOOL: kw_str_append_text(out, "yes or no"); break;
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: describe_range(row, out); break;
    case KW_CONFIG_ENUM: kw_config_value_append_names(out, row, ", "); break;
    case KW_CONFIG_STRING: kw_str_append_text(out, "text"); break;
    case KW_CONFIG_SECRET: kw_str_append_text(out, "text, secret"); break;
    case KW_CONFIG_LIST: kw_str_append_text(out, "list, separated by spaces or commas"); break;
    case KW_CONFIG_TABLE: describe_shape(row, out); break;
    }
}

void kw_config_help_print_default(const struct kw_config_row *row, const char *separator, FILE *to) {
    for (struct kw_arg rest = kw_arg_of(row->value); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        fprintf(to, "%.*s%s", (int)line.len, line.data, rest.len > 0 ? separator : "");
    }
}

void kw_config_help_print_paragraph(const char *text, int indent, size_t columns, FILE *to) {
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

void kw_config_help_print(const struct kw_config *cfg, FILE *to) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        struct kw_str type = {0};
        kw_config_help_describe_type(row, &type);
        fprintf(to, "  --%s <%s>%s%s\n", row->name, type.data, row->unit ? " " : "", row->unit ? row->unit : "");
        kw_str_deinit(&type);
        kw_config_help_print_paragraph(row->help, HELP_INDENT, HELP_COLUMNS, to);
        fprintf(to, "%*s(default: %s", HELP_INDENT, "", row->value[0] ? "" : "unset");
        kw_config_help_print_default(row, "; ", to);
        fprintf(to, "%s)\n", row->flags & KW_CONFIG_MUTABLE ? "" : "; changes require a restart");
    }
}
