/*
 * Parses the command line of a subcommand by a table of its options, from which
 * the help is made, too. Options may stand before, between and behind other
 * words; `--name value` and `--name=value` are the same; `--` ends them. A
 * mistake is reported, with the option that was probably meant. Main thread.
 */
#ifndef KW_CLI_LIB_ARGS_H
#define KW_CLI_LIB_ARGS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_cli_option {
    const char *name;  /* without its dashes */
    const char *value; /* what the value is called in the help; NULL: it takes none */
    const char *help;  /* starts with a verb; wrapped when printed */
    int id;            /* what kw_cli_args_next returns for it; above KW_CLI_ARGS_LAST */
    unsigned mask;     /* which actions of the command know it; 0: all */
};

/* What kw_cli_args_next returns beside the ids of options. */
enum { KW_CLI_ARGS_END, KW_CLI_ARGS_WORD, KW_CLI_ARGS_HELP, KW_CLI_ARGS_BAD, KW_CLI_ARGS_LAST };

/* All borrowed. Zero `at` and `words_only` to begin; argv[0] is not looked at. */
struct kw_cli_args {
    int argc;
    char **argv;
    const char *command; /* "local up": for messages, and the name of the help page */
    const struct kw_cli_option *options;
    size_t option_count;
    unsigned mask;     /* of the action at hand */
    int at;            /* the last word taken */
    bool words_only;   /* behind `--` */
    const char *value; /* of the option, or the word */
};

/* The next option or word. KW_CLI_ARGS_BAD was reported and ends in KW_EXIT_USAGE. */
int kw_cli_args_next(struct kw_cli_args *args);

/* An option that applies to every command and may appear anywhere on the command line. */
struct kw_cli_global_option {
    const char *name;     /* without its dashes */
    const char *value;    /* name of the value in the help; NULL for a flag, which also accepts --name=VALUE */
    const char *variable; /* environment variable that provides the default */
    const char *help;
};

/*
 * Removes `count` global options from main's arguments, and stores the value of options[i] in values[i] ("yes" for a
 * flag). The values are borrowed from argv. Returns the new argument count, or -1 after reporting an error.
 */
int kw_cli_args_extract(int argc, char **argv, const struct kw_cli_global_option *options, size_t count, char **values);

/* A whole number within the bounds; reports under `name` ("--shards") and returns false otherwise. */
bool kw_cli_args_number(const char *name, const char *text, uint64_t low, uint64_t high, uint64_t *value);

/* The subcommand that argv[1] names: the nth of `actions`, as for kw_cli_args_nearest. `count`, and reported, with what
 * was probably meant: there is none. */
size_t kw_cli_args_action(const char *command, const char *word, const void *actions, size_t count, size_t stride);

/*
 * The name out of `count`, each the first member (a const char *) of a struct of `stride` bytes, that a mistyped `word`
 * most likely stands for; NULL when none is near.
 */
const char *kw_cli_args_nearest(const char *word, const void *names, size_t count, size_t stride);

#endif
