/* Parses options without allocating: values point into argv. An unknown option is reported with the closest match. */
#include "cli/lib/args.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/duration.h"
#include "base/error.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum { NAME_MAX_LEN = 31, NEAR_MAX = 2 };

/* Returns the Levenshtein distance between two words, or NAME_MAX_LEN if either is too long. */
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
            row[j] = MIN(MIN(above, row[j - 1]) + 1, diagonal + (a[i - 1] != b[j - 1]));
            diagonal = above;
        }
    }
    return row[b_len];
}

/* An abbreviation counts as one edit. */
static unsigned edits_needed(const char *word, const char *name) {
    size_t len = strlen(word);
    return len >= 2 && strncmp(name, word, len) == 0 ? 1 : distance(word, name);
}

const char *kw_cli_args_closer(const char *word, const char *best, const char *name) {
    unsigned edits = edits_needed(word, name);
    return edits < (best != NULL ? edits_needed(word, best) : NEAR_MAX + 1) && edits < strlen(name) ? name : best;
}

static void report_unknown(const struct kw_cli_option *options, const struct kw_cli_option *shared, const char *command,
                           const char *word) {
    const char *name = word[1] == '-' ? KW_CLI_TEXT("%.*s", (int)strcspn(word + 2, "="), word + 2) : word + 1;
    if (strcmp(name, "atomic") == 0) {
        kw_report_error("Option '--atomic' has been removed, so nothing was changed. Run the command without it. Slots "
                        "then migrate key by key, and large keys in parts.");
        return;
    }
    const char *near = NULL;
    for (; options->name != NULL; options++) near = kw_cli_args_closer(name, near, options->name);
    for (; shared != NULL && shared->name != NULL; shared++) near = kw_cli_args_closer(name, near, shared->name);
    int len = word[1] == '-' || near != NULL ? (int)strcspn(word, "=") : 2; /* a value may be a password */
    if (near != NULL)
        kw_report_error("Unknown option '%.*s'. Did you mean '--%s'?", len, word, near);
    else
        kw_report_error("Unknown option '%.*s'. Run `keyway-cli %s --help` to list the options.", len, word, command);
}

const struct kw_cli_option *kw_cli_args_find(const struct kw_cli_option *options, const char *word) {
    if (strncmp(word, "--", 2) != 0) return NULL;
    size_t len = strcspn(word + 2, "=");
    for (; options->name != NULL; options++) {
        if (strncmp(options->name, word + 2, len) == 0 && options->name[len] == '\0') return options;
    }
    return NULL;
}

char *kw_cli_args_value(int argc, char **argv, int *at, const char *name, const char *placeholder) {
    char *value = strchr(argv[*at], '=');
    if (value != NULL)
        value++;
    else if (*at + 1 < argc && strncmp(argv[*at + 1], "--", 2) != 0)
        value = argv[++*at];
    if (value != NULL && value[0] != '\0') return value;
    return KW_FAIL(NULL, "Option --%s requires a %svalue: --%s%s%s.", name, value != NULL ? "non-empty " : "", name,
                   placeholder != NULL ? " " : "=", placeholder != NULL ? placeholder : "yes");
}

/* Parses a duration into a multiple of `unit_us`. A bare number is a multiple of `bare_us`. */
static bool store_duration(const struct kw_cli_option *option, const char *text, long long bare_us, long long unit_us,
                           unsigned *out) {
    KW_ASSERT(unit_us == KW_SECOND || unit_us == KW_MILLISECOND);
    long long value = 0;
    bool is_bare = text[strspn(text, "0123456789.")] == '\0';
    const char *full = is_bare ? KW_CLI_TEXT("%s%s", text, bare_us == KW_SECOND ? "s" : "ms") : text;
    const char *unit = unit_us == KW_SECOND ? "s" : "ms";
    int rc = kw_duration_parse(full, strlen(full), unit_us, &value);
    if (rc == 0 && value >= option->min && value <= option->max) {
        *out = (unsigned)value;
        return true;
    }
    if (rc == KW_ERANGE)
        kw_report_error("Invalid value '%s': --%s takes a whole number of %s.", text, option->name,
                        unit_us == KW_SECOND ? "seconds" : "milliseconds");
    else
        kw_report_error("Invalid value '%s': --%s takes a duration from %u%s to %u%s, such as 30s or 2m.", text,
                        option->name, option->min, unit, option->max, unit);
    return false;
}

static bool store_value(const struct kw_cli_option *option, const char *value) {
    uint64_t number;
    long long unit_us = kw_duration_unit(option->value);
    if (option->string != NULL) *option->string = value;
    if (option->duration_ms != NULL) {
        if (!store_duration(option, value, KW_SECOND, KW_MILLISECOND, option->duration_ms)) return false;
    } else if (option->number != NULL && unit_us != 0) {
        if (!store_duration(option, value, unit_us, unit_us, option->number)) return false;
    } else if (option->number != NULL) {
        const char *name = KW_CLI_TEXT("--%s", option->name);
        if (!kw_cli_args_number(name, value, option->min, option->max, &number)) return false;
        *option->number = (unsigned)number;
    }
    return option->parse == NULL || option->parse(value);
}

bool kw_cli_args_option(const struct kw_cli_option *options, const struct kw_cli_option *shared, unsigned action,
                        const char *command, int argc, char **argv, int *at) {
    KW_ASSERT(*at < argc && argv[*at][0] == '-');
    const struct kw_cli_option *option = kw_cli_args_find(options, argv[*at]);
    if (option == NULL && shared != NULL) option = kw_cli_args_find(shared, argv[*at]);
    if (option == NULL) {
        report_unknown(options, shared, command, argv[*at]);
    } else if (!kw_cli_option_applies(option, action)) {
        kw_report_error("The command `keyway-cli %s` has no option --%s.", command, option->name);
    } else if (option->value == NULL && strchr(argv[*at], '=') != NULL) {
        kw_report_error("Option --%s takes no value.", option->name);
    } else {
        if (option->flag != NULL) *option->flag = true;
        if (option->value == NULL) return true;
        const char *value = kw_cli_args_value(argc, argv, at, option->name, option->value);
        if (value != NULL) value = kw_cli_url_resolve(value, option->server);
        return value != NULL && store_value(option, value);
    }
    return false;
}

bool kw_cli_args_number(const char *name, const char *text, uint64_t low, uint64_t high, uint64_t *value) {
    KW_ASSERT(low <= high);
    if (kw_arg_uint(kw_arg_of(text), high, value) && *value >= low) return true;
    return kw_report_error("Invalid value '%s': %s takes a number from %" PRIu64 " to %" PRIu64 ".", text, name, low,
                           high);
}
