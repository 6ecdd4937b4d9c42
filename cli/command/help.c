/*
 * Lays out help pages for an 80-column terminal. The completion script, cmake/package/man.sh and
 * tests/tools/cli_reference.py parse this layout: a heading ends with a colon, and its rows are indented by two spaces.
 */
#include "cli/command/help.h"

#include <string.h>

#include "cli/command/command.h"
#include "cli/connect/options.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/format.h"

enum { HELP_WIDTH = 80, ACTION_COLUMN = 12 };
enum { OPTION_COLUMN = 27 }; /* where the help of an option starts */

/* ---- layout */

#define DEFAULT_LABEL "(default: " /* stays on the same line as the next word */

/* Prints `len` bytes of words between `column` and the right margin. The cursor must already be at `column`. */
static void words_print(FILE *out, const char *text, size_t len, int column) {
    int at = column;
    for (const char *end = text + len; text < end;) {
        int label = strncmp(text, DEFAULT_LABEL, strlen(DEFAULT_LABEL)) == 0 ? (int)strlen(DEFAULT_LABEL) : 0;
        int word = label + (int)strcspn(text + label, " \n");
        if (at > column && at + 1 + word > HELP_WIDTH) {
            (void)fprintf(out, "\n%*s", column, "");
            at = column;
        }
        at += fprintf(out, "%s%.*s", at > column ? " " : "", word, text);
        text += word + (text[word] != '\0');
    }
    (void)fputc('\n', out);
}

void kw_cli_help_row(FILE *out, const char *term, int column, const char *text) {
    KW_ASSERT(column < HELP_WIDTH);
    int at = fprintf(out, "  %s", term);
    if (at + 2 > column) {
        (void)fputc('\n', out);
        at = 0;
    }
    (void)fprintf(out, "%*s", column - at, "");
    words_print(out, text, strlen(text), column);
}

void kw_cli_help_option(FILE *out, const char *name, const char *value, const char *text) {
    kw_cli_help_row(out, KW_CLI_TEXT("--%s%s%s", name, value ? " " : "", value ? value : ""), OPTION_COLUMN, text);
}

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
            words_print(out, text, len, 0);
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

static void redis_password_print(FILE *out, bool is_source) {
    (void)fputs("\nEnvironment:\n", out);
    if (is_source)
        kw_cli_help_row(out, "KEYWAY_SOURCE_PASSWORD", OPTION_COLUMN, "Password for the source");
    else
        kw_cli_help_row(out, KW_CLI_PASSWORD_ENV, OPTION_COLUMN, "Password for the Redis nodes");
}

static void environment_print(FILE *out) {
    redis_password_print(out, false);
    kw_cli_help_row(out, KW_CLI_USER_ENV, OPTION_COLUMN, "ACL user that this password belongs to");
    kw_cli_help_row(out, "KEYWAY_META_SECRET", OPTION_COLUMN, "Secret of the metadata service");
    kw_cli_help_row(out, "KEYWAY_REQUIREPASS", OPTION_COLUMN, "Password of the proxy's default user");
    kw_cli_help_row(out, "KEYWAY_PROXY_USER", OPTION_COLUMN, "ACL user to log in to the proxy as instead");
    kw_cli_help_row(out, "KEYWAY_PROXY_PASSWORD", OPTION_COLUMN, "Password of KEYWAY_PROXY_USER");
}

static void connection_option_print(FILE *out, const struct kw_connect_option_row *option) {
    kw_cli_help_option(out, option->name, option->value, KW_CLI_TEXT("%s (%s)", option->help, option->variable));
}

void kw_cli_help_connections(void) {
    (void)puts("\nAn address is HOST:PORT, redis://USER:PASSWORD@HOST:PORT, or rediss:// for TLS.");
    (void)puts("\nCluster options (for every command except 'local'; one address is enough):");
    for (const struct kw_cli_option *option = kw_cli_cluster_options; option->name != NULL; option++)
        kw_cli_help_option(stdout, option->name, option->value, option->help);
    connection_option_print(stdout, &kw_connect_options[KW_CONNECT_CREDENTIALS]);
    (void)puts("\nCredentials file (one 'directive value' per line):");
    for (int i = KW_CONNECT_META_SECRET; i < KW_CONNECT_TLS; i++)
        kw_cli_help_row(stdout, kw_connect_options[i].name, OPTION_COLUMN, kw_connect_options[i].help);
    (void)puts("\nThe options --proxy and --meta and the TLS options are also directives, as in\n"
               "'proxy 10.0.0.1:7379' and 'tls yes'. A file that you name overrides the\n"
               "environment, which overrides the default file: ~/.config/" KW_CLI_USER_FILE ",\n"
               "or else " KW_CLI_SYSTEM_FILE ".");
    (void)puts("\nTLS options (for every command except 'local'):");
    for (int i = KW_CONNECT_TLS; i < KW_CONNECT_CREDENTIALS; i++)
        connection_option_print(stdout, &kw_connect_options[i]);
    (void)puts("\nYou can also set each TLS option with the environment variable in parentheses.\n"
               "Use 'yes' or 'no' for options that take no value. If the private key has a\n"
               "passphrase, put it in the credentials file or set KEYWAY_TLS_KEY_FILE_PASS.");
    environment_print(stdout);
}

static void options_print(FILE *out, const struct kw_cli_command *command) {
    (void)fputs("\nOptions:\n", out);
    for (const struct kw_cli_option *option = command->options; option->name != NULL; option++) {
        if (kw_cli_option_applies(option, command->bit))
            kw_cli_help_option(out, option->name, option->value, option->help);
    }
    if (kw_cli_command_makes_changes(command))
        kw_cli_help_option(out, "dry-run", NULL, "Print the changes without making them");
    kw_cli_help_row(out, "-h, --help", OPTION_COLUMN, "Show this help");
    if (command->offline) return;
    const struct kw_cli_option *shared = kw_cli_cluster_options;
    (void)fputs("\nCluster options (`keyway-cli help` lists the rest, and the credentials):\n", out);
    for (size_t i = 0; i < KW_CLI_MAIN_CLUSTER_OPTIONS; i++)
        kw_cli_help_option(out, shared[i].name, shared[i].value, shared[i].help);
}

/* ---- pages */

const struct kw_cli_help_page *kw_cli_help_find(const char *name) {
    const struct kw_cli_help_page *page = kw_cli_help_pages;
    while (page->name != NULL && strcmp(page->name, name) != 0) page++;
    KW_ASSERT(page->name != NULL);
    return page;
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
void kw_cli_help_print(FILE *out, const char *name, const struct kw_cli_command *command) {
    const struct kw_cli_help_page *page = kw_cli_help_find(name);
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
    const struct kw_cli_option *login = kw_cli_args_find(command->options, "--username");
    if (login != NULL && kw_cli_option_applies(login, command->bit)) redis_password_print(out, page->has_source);
    if (command->interrupted != NULL) {
        (void)fputs("\nAfter Ctrl-C:\n  ", out);
        words_print(out, command->interrupted, strlen(command->interrupted), 2);
    }
    if (page->exit_codes != NULL) {
        (void)fputs("\nExit codes:\n", out);
        lines_print(out, page->exit_codes, false);
    }
    if (actions > 0) (void)fprintf(out, "\nRun `keyway-cli %s ACTION --help` for details on an action.\n", page->name);
}
