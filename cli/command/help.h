/*
 * Prints the --help pages of keyway-cli. A page combines its text from help_pages.c with the option table that the
 * command parses, so every option that a command accepts is listed. Main thread.
 */
#pragma once

#include <stdio.h>

/* The text of one page. Fields marked optional may be NULL. */
struct kw_cli_help_page {
    const char *name;        /* a command ("meta"), or a command and one of its actions ("meta add") */
    const char *summary;     /* one line that starts with a verb, without a final period */
    const char *usage;       /* the arguments after the name, one form per line; NULL for "[options]" */
    const char *description; /* paragraphs, wrapped when printed; an indented line is printed unchanged */
    const char *examples;    /* shell lines, printed unchanged; NULL if an action is required */
    const char *exit_codes;  /* optional: one code per line */
    bool has_source;         /* its login is for the source of an import, not for the cluster's nodes */
};

/* Every page. The actions of a command directly follow it. The last entry has no name. */
extern const struct kw_cli_help_page kw_cli_help_pages[];

/* Returns the page with this name, which must exist. */
const struct kw_cli_help_page *kw_cli_help_find(const char *name);

enum { KW_CLI_MAIN_CLUSTER_OPTIONS = 3 };

struct kw_cli_command;

/* Prints the page `name` with the options of `command`, and the first KW_CLI_MAIN_CLUSTER_OPTIONS unless it is offline.
 */
void kw_cli_help_print(FILE *out, const char *name, const struct kw_cli_command *command);

/* Prints the sections of the top-level help on addresses, the credentials file, TLS and the environment. */
void kw_cli_help_connections(void);

/* Prints a row of a two-column list, such as a command and its summary. Wraps `text`. */
void kw_cli_help_row(FILE *out, const char *term, int column, const char *text);

/* Prints the row for an option. `value` is NULL if the option takes none. */
void kw_cli_help_option(FILE *out, const char *name, const char *value, const char *text);
