/* Generates --help and the Markdown reference page from the directive table. The caller checks ferror(). */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/config/internal.h"
#include "base/duration.h"
#include "base/str.h"

enum { HELP_INDENT = 6, HELP_COLUMNS = 80, PAGE_COLUMNS = 120 };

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

static void describe_type(const struct kw_config_row *row, char *buf, size_t size) {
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

/* Prints the default on one line, with `separator` between table entries. */
static void print_default(const struct kw_config_row *row, const char *separator, FILE *to) {
    for (const char *c = row->value; *c; c++) {
        if (*c == '\n') {
            fputs(separator, to);
        } else {
            fputc(*c, to);
        }
    }
}

/* Prints `text` as a paragraph that ends with a period, wrapped at `columns`. */
static void print_paragraph(const char *text, int indent, size_t columns, FILE *to) {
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
        describe_type(row, type, sizeof(type));
        fprintf(to, "  --%s <%s>%s%s\n", row->name, type, row->unit ? " " : "", row->unit ? row->unit : "");
        print_paragraph(row->help, HELP_INDENT, HELP_COLUMNS, to);
        fprintf(to, "%*s(default: %s", HELP_INDENT, "", row->value[0] ? "" : "unset");
        print_default(row, "; ", to);
        fprintf(to, "%s)\n", row->flags & KW_CONFIG_MUTABLE ? "" : "; changes require a restart");
    }
}

/* Appends `text`, escaping what Markdown would interpret as emphasis or HTML outside code spans. */
static void append_markdown(struct kw_str *out, const char *text) {
    bool in_code = false;
    for (; *text; text++) {
        if (*text == '`') in_code = !in_code;
        kw_str_printf(out, "%s%c", !in_code && (*text == '*' || *text == '<') ? "\\" : "", *text);
    }
}

static void print_directive(const struct kw_config_row *row, FILE *to) {
    char type[512];
    struct kw_str description = {0}, value = {0};
    describe_type(row, type, sizeof(type));
    append_markdown(&description, row->help);
    append_markdown(&value, type);
    if (row->unit) kw_str_printf(&value, " (%s)", row->unit);

    fprintf(to, "\n### `%s`\n\n", row->name);
    KW_ASSERT(description.data); /* every directive has a description */
    print_paragraph(description.data, 0, PAGE_COLUMNS, to);
    fprintf(to, "\nValue: %s%s. Default: ", row->type == KW_CONFIG_ENUM ? "one of " : "", value.data);
    if (row->value[0]) {
        fputc('`', to);
        print_default(row, "`, `", to);
        fputc('`', to);
    } else {
        fputs("unset", to);
    }
    fputs(row->flags & KW_CONFIG_MUTABLE ? ".\n" : ". Restart required.\n", to);
    kw_str_deinit(&description);
    kw_str_deinit(&value);
}

void kw_config_reference(const struct kw_config *cfg, const struct kw_config_topic *topics, FILE *to) {
    for (const struct kw_config_topic *topic = topics; topic->title; topic++) {
        fprintf(to, "\n## %s\n", topic->title);
        const char *cursor = topic->directives, *name;
        size_t len;
        while ((name = kw_config_list_next(&cursor, &len))) {
            const struct kw_config_row *row = kw_config_find(cfg, name, len);
            KW_ASSERT(row);
            print_directive(row, to);
        }
    }
}
