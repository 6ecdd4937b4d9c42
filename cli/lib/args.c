/*
 * Parses options by a table. Allocates nothing: values point into the caller's
 * argv. An error is one line that names the wrong word and the option most like
 * it.
 */
#include "cli/lib/args.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/arg.h"
#include "base/base.h"
#include "cli/lib/report.h"

enum { NAME_MAX_LEN = 31, NEAR_MAX = 2 };

static unsigned least(unsigned a, unsigned b, unsigned c) {
    unsigned low = a < b ? a : b;
    return low < c ? low : c;
}

/* The edit distance between two words (letters inserted, dropped or replaced); NAME_MAX_LEN for long words. */
static unsigned distance(const char *a, const char *b) {
    unsigned row[NAME_MAX_LEN + 1];
    size_t b_len = strlen(b);
    if (b_len > NAME_MAX_LEN || strlen(a) > NAME_MAX_LEN) return NAME_MAX_LEN;
    for (unsigned j = 0; j <= b_len; j++) row[j] = j;
    for (unsigned i = 1; a[i - 1] != '\0'; i++) {
        unsigned diagonal = row[0];
        row[0] = i;
        for (unsigned j = 1; j <= b_len; j++) {
            unsigned above = row[j];
            row[j] = least(above + 1, row[j - 1] + 1, diagonal + (a[i - 1] != b[j - 1]));
            diagonal = above;
        }
    }
    return row[b_len];
}

const char *kw_cli_args_nearest(const char *word, const void *names, size_t count, size_t stride) {
    const char *best = NULL;
    unsigned best_distance = NEAR_MAX + 1;
    size_t len = strlen(word);
    for (size_t i = 0; i < count; i++) {
        const char *name;
        memcpy(&name, (const char *)names + i * stride, sizeof(name));
        unsigned away = len >= 2 && strncmp(name, word, len) == 0 ? 1 : distance(word, name);
        if (away >= best_distance || away >= strlen(name)) continue;
        best_distance = away;
        best = name;
    }
    return best;
}

static int unknown_report(const struct kw_cli_args *args, const char *word, const char *name) {
    const char *near = kw_cli_args_nearest(name, args->options, args->option_count, sizeof(*args->options));
    if (near != NULL)
        kw_report_error("Unknown option '%s'. Did you mean '--%s'?", word, near);
    else
        kw_report_error("Unknown option '%s'. Run `keyway-cli %s --help` to list the options.", word, args->command);
    return KW_CLI_ARGS_BAD;
}

static const struct kw_cli_option *option_find(const struct kw_cli_args *args, const char *name, size_t len) {
    for (size_t i = 0; i < args->option_count; i++) {
        if (strncmp(args->options[i].name, name, len) == 0 && args->options[i].name[len] == '\0') {
            return &args->options[i];
        }
    }
    return NULL;
}

/*
 * Returns the value of the option at argv[*at], and advances *at if the value is a separate argument. Reports a missing
 * or empty value and returns NULL. Both usually come from an unset shell variable, so neither may select a default.
 * `placeholder` is NULL for a yes-or-no option.
 */
static char *value_take(int argc, char **argv, int *at, const char *name, const char *placeholder) {
    char *value = strchr(argv[*at], '=');
    if (value != NULL)
        value++;
    else if (*at + 1 < argc && strncmp(argv[*at + 1], "--", 2) != 0)
        value = argv[++*at];
    if (value != NULL && value[0] != '\0') return value;
    kw_report_error("Option --%s requires a %svalue: --%s%s%s.", name, value != NULL ? "non-empty " : "", name,
                    placeholder != NULL ? " " : "=", placeholder != NULL ? placeholder : "yes");
    return NULL;
}

/* Takes the option whose word begins with "--". */
static int option_take(struct kw_cli_args *args, const char *word) {
    const char *name = word + 2;
    size_t len = strcspn(name, "=");
    const struct kw_cli_option *option = option_find(args, name, len);
    if (option == NULL) {
        char plain[NAME_MAX_LEN + 1];
        (void)snprintf(plain, sizeof(plain), "%.*s", len > NAME_MAX_LEN ? NAME_MAX_LEN : (int)len, name);
        return unknown_report(args, word, plain);
    }
    if (option->mask != 0 && (option->mask & args->mask) == 0) {
        kw_report_error("The command `keyway-cli %s` has no option --%s.", args->command, option->name);
        return KW_CLI_ARGS_BAD;
    }
    bool attached = name[len] == '=';
    if (option->value == NULL) {
        args->value = NULL;
        if (!attached) return option->id;
        kw_report_error("Option --%s takes no value.", option->name);
        return KW_CLI_ARGS_BAD;
    }
    args->value = value_take(args->argc, args->argv, &args->at, option->name, option->value);
    return args->value != NULL ? option->id : KW_CLI_ARGS_BAD;
}

/* Returns the index of the option that `word` names, or `count`. */
static size_t global_find(const struct kw_cli_global_option *options, size_t count, const char *word) {
    if (strncmp(word, "--", 2) != 0) return count;
    struct kw_arg name = {word + 2, strcspn(word + 2, "=")};
    size_t i = 0;
    while (i < count && !kw_arg_is(&name, options[i].name)) i++;
    return i;
}

int kw_cli_args_extract(int argc, char **argv, const struct kw_cli_global_option *options, size_t count,
                        char **values) {
    int kept = 1;
    bool words_only = false;
    for (int at = 1; at < argc; at++) {
        words_only = words_only || strcmp(argv[at], "--") == 0;
        size_t i = words_only ? count : global_find(options, count, argv[at]);
        if (i == count) {
            argv[kept++] = argv[at];
        } else if (options[i].value == NULL && strchr(argv[at], '=') == NULL) {
            values[i] = "yes";
        } else {
            values[i] = value_take(argc, argv, &at, options[i].name, options[i].value);
            if (values[i] == NULL) return -1;
        }
    }
    argv[kept] = NULL;
    return kept;
}

int kw_cli_args_next(struct kw_cli_args *args) {
    if (args->at + 1 >= args->argc) return KW_CLI_ARGS_END;
    const char *word = args->argv[++args->at];
    if (!args->words_only && strcmp(word, "--") == 0) {
        args->words_only = true;
        return kw_cli_args_next(args);
    }
    if (args->words_only || word[0] != '-' || word[1] == '\0') {
        args->value = word;
        return KW_CLI_ARGS_WORD;
    }
    if (strcmp(word, "--help") == 0 || strcmp(word, "-h") == 0) return KW_CLI_ARGS_HELP;
    return word[1] == '-' ? option_take(args, word) : unknown_report(args, word, word + 1);
}

bool kw_cli_args_number(const char *name, const char *text, uint64_t low, uint64_t high, uint64_t *value) {
    char *end;
    errno = 0;
    unsigned long long number = strtoull(text, &end, 10);
    if (text[0] < '0' || text[0] > '9' || *end != '\0' || errno != 0 || number < low || number > high) {
        kw_report_error("Invalid value '%s': %s takes a number from %" PRIu64 " to %" PRIu64 ".", text, name, low,
                        high);
        return false;
    }
    *value = number;
    return true;
}

size_t kw_cli_args_action(const char *command, const char *word, const void *actions, size_t count, size_t stride) {
    for (size_t i = 0; i < count; i++) {
        const char *name;
        memcpy(&name, (const char *)actions + i * stride, sizeof(name));
        if (strcmp(word, name) == 0) return i;
    }
    const char *near = kw_cli_args_nearest(word, actions, count, stride);
    if (near != NULL)
        kw_report_error("Unknown action `%s %s`. Did you mean `%s %s`?", command, word, command, near);
    else
        kw_report_error("Unknown action `%s %s`. Run `keyway-cli %s --help` to list the actions.", command, word,
                        command);
    return count;
}
