/* Writes a configuration reference from a table of directives. Types and defaults are worded as in --help. */
#include "base/config/internal.h"
#include "base/str.h"
#include "tests/tools/reference/reference.h"

enum { PAGE_COLUMNS = 120 };

/* Appends `text`, escaping what Markdown would interpret as emphasis or HTML outside code spans. */
static void append_markdown(struct kw_str *out, const char *text) {
    bool in_code = false;
    for (; *text; text++) {
        if (*text == '`') in_code = !in_code;
        kw_str_printf(out, "%s%c", !in_code && (*text == '*' || *text == '<') ? "\\" : "", *text);
    }
}

static void print_directive(const struct kw_config_row *row, FILE *to) {
    struct kw_str type = {0}, description = {0}, value = {0};
    kw_config_help_describe_type(row, &type);
    append_markdown(&description, row->help);
    append_markdown(&value, type.data);
    if (row->unit) kw_str_printf(&value, " (%s)", row->unit);

    fprintf(to, "\n### `%s`\n\n", row->name);
    KW_ASSERT(description.data); /* every directive has a description */
    kw_config_help_print_paragraph(description.data, 0, PAGE_COLUMNS, to);
    fprintf(to, "\nValue: %s%s. Default: ", row->type == KW_CONFIG_ENUM ? "one of " : "", value.data);
    if (row->value[0]) {
        fputc('`', to);
        kw_config_help_print_default(row, "`, `", to);
        fputc('`', to);
    } else {
        fputs("unset", to);
    }
    fputs(row->flags & KW_CONFIG_MUTABLE ? ".\n" : ". Restart required.\n", to);
    kw_str_deinit(&type);
    kw_str_deinit(&description);
    kw_str_deinit(&value);
}

void kw_config_reference(const struct kw_config *cfg, const struct kw_config_topic *topics, FILE *to) {
    for (const struct kw_config_topic *topic = topics; topic->title; topic++) {
        fprintf(to, "\n## %s\n", topic->title);
        const char *cursor = topic->directives, *name;
        size_t len;
        while ((name = kw_config_syntax_next_item(&cursor, &len))) {
            const struct kw_config_row *row = kw_config_find(cfg, name, len);
            KW_ASSERT(row);
            print_directive(row, to);
        }
    }
}
