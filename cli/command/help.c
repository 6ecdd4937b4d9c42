/*
 * Lays out help pages for an 80-column terminal. The completion script, cmake/package/man.sh and
 * tests/tools/cli_reference.py parse this layout: a heading ends with a colon, and its rows are indented by two spaces.
 */
#include "cli/command/help.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/command/command.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/format.h"

enum { ACTION_COLUMN = 12, TERM_BYTES = 64 };

#define CLUSTER_NODES "the Redis nodes"

/* ---- layout */

static const char *line_next(const char *line) {
    size_t len = strcspn(line, "\n");
    return line + len + (line[len] == '\n');
}

static void paragraphs_print(FILE *out, const char *text) {
    for (; *text != '\0'; text = line_next(text)) {
        size_t len = strcspn(text, "\n");
        if (text[0] == ' ')
            (void)fprintf(out, "%.*s\n", (int)len, text);
        else
            kw_cli_help_words(out, text, len, 0);
    }
}

/* Prints the lines of `text` indented, up to the first empty line if `first_only` is set. */
static void lines_print(FILE *out, const char *text, bool first_only) {
    for (; *text != '\0' && !(first_only && *text == '\n'); text = line_next(text)) {
        int len = (int)strcspn(text, "\n");
        (void)fprintf(out, "%s%.*s\n", len > 0 ? "  " : "", len, text);
    }
}

/* ---- options and environment */

static bool has_option(const struct kw_cli_option *options, unsigned action, const char *name) {
    while (options->name != NULL && strcmp(options->name, name) != 0) options++;
    return options->name != NULL && kw_cli_option_applies(options, action);
}

static void redis_password_print(FILE *out, const char *role) {
    char text[TERM_BYTES];
    (void)snprintf(text, sizeof(text), "Password for %s", role != NULL ? role : CLUSTER_NODES);
    (void)fputs("\nEnvironment:\n", out);
    kw_cli_help_row(out, KW_CLI_PASSWORD_ENV, KW_CLI_OPTION_COLUMN, text);
}

void kw_cli_help_environment(FILE *out) {
    redis_password_print(out, NULL);
    kw_cli_help_row(out, KW_CLI_USER_ENV, KW_CLI_OPTION_COLUMN, "ACL user that this password belongs to");
    kw_cli_help_row(out, "KEYWAY_META_SECRET", KW_CLI_OPTION_COLUMN, "Secret of the metadata service");
    kw_cli_help_row(out, "KEYWAY_REQUIREPASS", KW_CLI_OPTION_COLUMN, "Password of the proxy's default user");
    kw_cli_help_row(out, "KEYWAY_PROXY_USER", KW_CLI_OPTION_COLUMN, "ACL user to log in to the proxy as instead");
    kw_cli_help_row(out, "KEYWAY_PROXY_PASSWORD", KW_CLI_OPTION_COLUMN, "Password of KEYWAY_PROXY_USER");
}

static void options_print(FILE *out, const struct kw_cli_command *command) {
    (void)fputs("\nOptions:\n", out);
    for (const struct kw_cli_option *option = command->options; option->name != NULL; option++) {
        if (kw_cli_option_applies(option, command->bit))
            kw_cli_help_option(out, option->name, option->value, option->help);
    }
    if (kw_cli_command_makes_changes(command))
        kw_cli_help_option(out, "dry-run", NULL, "Print the changes without making them");
    kw_cli_help_row(out, "-h, --help", KW_CLI_OPTION_COLUMN, "Show this help");
}

static void cluster_options_print(FILE *out, const struct kw_cli_option *options) {
    (void)fputs("\nCluster options (`keyway-cli help` lists the rest, and the credentials):\n", out);
    for (size_t i = 0; i < KW_CLI_MAIN_CLUSTER_OPTIONS; i++)
        kw_cli_help_option(out, options[i].name, options[i].value, options[i].help);
}

/* ---- pages */

const struct kw_cli_help_page *kw_cli_help_find(const char *name) {
    static const struct kw_cli_help_page *const tables[] = {kw_cli_help_pages, kw_cli_help_pages_tools};
    for (size_t i = 0; i < KW_ARRAY_LEN(tables); i++) {
        for (const struct kw_cli_help_page *page = tables[i]; page->name != NULL; page++) {
            if (strcmp(page->name, name) == 0) return page;
        }
    }
    return NULL;
}

/* Returns the number of pages after `page` that describe its actions. */
static size_t actions_count(const struct kw_cli_help_page *page) {
    size_t count = 0;
    bool is_action = strchr(page->name, ' ') != NULL;
    while (!is_action && page[count + 1].name != NULL && strchr(page[count + 1].name, ' ') != NULL) count++;
    return count;
}

/* An indented line of `usage` continues the previous form. */
static void usage_print(FILE *out, const struct kw_cli_help_page *page) {
    if (page->examples == NULL) return; /* an action is required */
    for (const char *line = page->usage != NULL ? page->usage : "[options]"; *line != '\0'; line = line_next(line)) {
        int len = (int)strcspn(line, "\n");
        if (line[0] == ' ')
            (void)fprintf(out, "    %.*s\n", len, line);
        else
            (void)fprintf(out, "  keyway-cli %s %.*s\n", page->name, len, line);
    }
}

/* A command with actions shows the usage, the summary and the first example of each action. */
void kw_cli_help_print(FILE *out, const char *name, const struct kw_cli_command *command,
                       const struct kw_cli_option *cluster_options) {
    const struct kw_cli_help_page *page = kw_cli_help_find(name);
    KW_ASSERT(page != NULL);
    size_t actions = actions_count(page);

    (void)fprintf(out, "%s.\n\nUsage:\n", page->summary);
    for (size_t i = 0; i <= actions; i++) usage_print(out, &page[i]);
    (void)fputc('\n', out);
    paragraphs_print(out, page->description);

    if (actions > 0) (void)fputs("\nActions:\n", out);
    for (size_t i = 1; i <= actions; i++) {
        kw_cli_help_row(out, page[i].name + strlen(page->name) + 1, ACTION_COLUMN, page[i].summary);
    }

    (void)fputs("\nExamples:", out);
    for (size_t i = 0; i <= actions; i++) {
        if (page[i].examples == NULL) continue;
        (void)fputc('\n', out);
        lines_print(out, page[i].examples, i > 0);
    }

    options_print(out, command);
    if (cluster_options != NULL) cluster_options_print(out, cluster_options);
    if (has_option(command->options, command->bit, "username")) redis_password_print(out, page->redis_role);
    if (command->interrupted != NULL) {
        (void)fputs("\nAfter Ctrl-C:\n  ", out);
        kw_cli_help_words(out, command->interrupted, strlen(command->interrupted), 2);
    }
    if (page->exit_codes != NULL) {
        (void)fputs("\nExit codes:\n", out);
        lines_print(out, page->exit_codes, false);
    }
    if (actions > 0) (void)fprintf(out, "\nRun `keyway-cli %s ACTION --help` for details on an action.\n", page->name);
}
