/*
 * Prints the --help pages of keyway-cli. A page combines its text from help_pages.c with the option table that the
 * command parses, so every option that a command accepts is listed. Main thread.
 */
#ifndef KW_CLI_COMMAND_HELP_H
#define KW_CLI_COMMAND_HELP_H

#include <stdio.h>

#include "cli/lib/args.h"

/* The text of one page. Fields marked optional may be NULL. */
struct kw_cli_help_page {
    const char *name;        /* a command ("meta"), or a command and one of its actions ("meta add") */
    const char *summary;     /* one line that starts with a verb, without a final period */
    const char *usage;       /* the arguments after the name, one form per line; NULL for "[options]" */
    const char *description; /* paragraphs, wrapped when printed; an indented line is printed unchanged */
    const char *examples;    /* shell lines, printed unchanged; NULL if an action is required */
    const char *exit_codes;  /* optional: one code per line */
    const char *redis_role;  /* optional: the servers that KEYWAY_CLUSTER_PASSWORD is for, if not the cluster's nodes */
};

/* Every page. The actions of a command directly follow it. Each table's last entry has no name. */
extern const struct kw_cli_help_page kw_cli_help_pages[], kw_cli_help_pages_tools[];

/* Returns the page with this name, or NULL. */
const struct kw_cli_help_page *kw_cli_help_find(const char *name);

enum { KW_CLI_MAIN_CLUSTER_OPTIONS = 3 };

struct kw_cli_command;

/*
 * Prints the page `name`, which must exist, with the options of `command`, and the first KW_CLI_MAIN_CLUSTER_OPTIONS of
 * `cluster_options` unless that is NULL.
 */
void kw_cli_help_print(FILE *out, const char *name, const struct kw_cli_command *command,
                       const struct kw_cli_option *cluster_options);

/* Prints the "Environment" section of the top-level help, which lists every credential variable. */
void kw_cli_help_environment(FILE *out);

#endif
