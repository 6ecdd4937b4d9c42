/*
 * Parses options from a table, which is also the source of the help. `--name value` and `--name=value` are equivalent.
 * Errors are reported on standard error, with a suggestion for a mistyped name. Main thread.
 */
#pragma once

#include "cli/lib/url.h"

/*
 * One option, and the variables that receive it. A table of options ends with a row that has no name. A `number` whose
 * `value` is SECONDS or MILLISECONDS also accepts a duration such as 2m.
 */
struct kw_cli_option {
    const char *name;                 /* without its dashes */
    const char *value;                /* name of the value in the help; NULL if the option takes none */
    const char *help;                 /* starts with a verb; wrapped when printed */
    bool *flag;                       /* set to true if the option is present */
    const char **string;              /* set to the value, which is borrowed from argv */
    unsigned *number, min, max;       /* set to the value, which must be in this range */
    unsigned *duration_ms;            /* like `number`, for a value that is in seconds unless it has a unit */
    bool (*parse)(const char *value); /* handles any other type; returns false after reporting an error */
    enum kw_cli_server server;        /* for an address, which may then be a URL */
    unsigned actions;                 /* mask of the actions that accept the option; 0 for all */
};

/* Returns true if the action with the bit `action` accepts the option. */
static inline bool kw_cli_option_applies(const struct kw_cli_option *option, unsigned action) {
    return option->actions == 0 || (option->actions & action) != 0;
}

/* Returns the option that `word`, such as "--name=value", refers to, or NULL. */
const struct kw_cli_option *kw_cli_args_find(const struct kw_cli_option *options, const char *word);

/*
 * Stores the option at argv[*at], and advances *at if its value is a separate argument. Options that are not in
 * `options` are looked up in `shared`, which may be NULL. `command` is for messages. Returns false after reporting an
 * error.
 */
bool kw_cli_args_option(const struct kw_cli_option *options, const struct kw_cli_option *shared, unsigned action,
                        const char *command, int argc, char **argv, int *at);

/*
 * Returns the value of the option at argv[*at], and advances *at if the value is a separate argument. Reports a missing
 * or empty value and returns NULL. Both usually come from an unset shell variable, so neither may select a default.
 * `placeholder` is NULL for a yes-or-no option.
 */
char *kw_cli_args_value(int argc, char **argv, int *at, const char *name, const char *placeholder);

/* Parses an integer from `low` to `high`. Returns false after reporting an error for `name`, such as "--shards". */
bool kw_cli_args_number(const char *name, const char *text, uint64_t low, uint64_t high, uint64_t *value);

/*
 * Returns whichever of `best` (may be NULL) and `name` is closer to the mistyped `word`, or NULL if neither is close.
 */
const char *kw_cli_args_closer(const char *word, const char *best, const char *name);
