/*
 * `keyway-cli meta list|add|remove|transfer|backup|restore`: parses the command
 * line and calls the subcommand. Mistakes are reported before a node is
 * contacted.
 */
#include "cli/manage/meta.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/error.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/report.h"

/* By default longer than a node that is added may take to come (raft/store: 30 s), so that its own answer is heard. */
enum { DEFAULT_TIMEOUT_S = 45, TIMEOUT_MAX_S = 3600 };
enum { OPT_TIMEOUT = KW_CLI_META_OPT_LAST + 1, OPT_FORCE, OPT_JSON };
enum { ON_LIST = 1, ON_CHANGE = 2, ON_BACKUP = 4 };

static const struct kw_cli_option options_table[] = {
    KW_CLI_META_OPTIONS,
    {"timeout", "SECONDS", "Fail if the action takes longer than this (default: 45)", OPT_TIMEOUT, 0},
    {"force", NULL, "Overwrite FILE if it exists", OPT_FORCE, ON_BACKUP},
    {"json", NULL, "Print output as JSON", OPT_JSON, ON_LIST},
};

static const struct action {
    const char *name; /* first: kw_cli_args_nearest */
    const char *words;
    unsigned mask;
    unsigned words_min, words_max;
    int (*run)(struct kw_cli_meta_link *link, const struct kw_cli_meta_options *options);
} actions[] = {
    {"list", "", ON_LIST, 0, 0, kw_cli_meta_list},
    {"add", "ID HOST:PORT[:RAFTPORT]", ON_CHANGE, 2, 2, kw_cli_meta_add},
    {"remove", "ID", ON_CHANGE, 1, 1, kw_cli_meta_remove},
    {"transfer", "[ID]", ON_CHANGE, 0, 1, kw_cli_meta_transfer},
    {"backup", "FILE", ON_BACKUP, 1, 1, kw_cli_meta_backup},
    {"restore", "FILE", ON_CHANGE, 1, 1, kw_cli_meta_restore},
};

static void usage_print(FILE *out) {
    struct kw_cli_args args = {
        .command = "meta", .options = options_table, .option_count = KW_ARRAY_LEN(options_table)};
    kw_cli_help_print(out, &args);
}

static int help(void) {
    usage_print(stdout);
    return KW_EXIT_OK;
}

static bool option_take(struct kw_cli_meta_options *options, int id, const char *value) {
    uint64_t number;
    if (kw_cli_meta_target_option(&options->target, id, value)) return true;
    switch (id) {
    case OPT_TIMEOUT:
        if (!kw_cli_args_number("--timeout", value, 1, TIMEOUT_MAX_S, &number)) return false;
        options->timeout_s = (unsigned)number;
        return true;
    case OPT_FORCE: options->force = true; return true;
    case OPT_JSON: options->json = true; return true;
    default: return false;
    }
}

static int words_wrong(const struct action *action) {
    kw_report_error("Wrong number of arguments. Usage: `keyway-cli meta %s%s%s`.", action->name,
                    action->words[0] != '\0' ? " " : "", action->words);
    return KW_EXIT_USAGE;
}

/* Returns an exit code; *leave: the command ends with it. */
static int parse(struct kw_cli_meta_options *options, const struct action *action, int argc, char **argv, bool *leave) {
    char command[32];
    (void)snprintf(command, sizeof(command), "meta %s", action->name);
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command,
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table),
                               .mask = action->mask};
    int id;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help(&args);
        if (id == KW_CLI_ARGS_WORD) {
            if (options->word_count == action->words_max) return words_wrong(action);
            options->words[options->word_count++] = args.value;
        } else if (!option_take(options, id, args.value)) {
            return KW_EXIT_USAGE;
        }
    }
    if (options->word_count < action->words_min) return words_wrong(action);
    *leave = false;
    return KW_EXIT_OK;
}

struct kw_cli_meta_link *kw_cli_meta_open(struct kw_cli_meta_target *target, unsigned limit_ms) {
    if (kw_cli_meta_target_resolve(target) != 0) return NULL;
    struct kw_cli_meta_link *link = kw_cli_meta_link_new(target);
    if (limit_ms > 0) kw_cli_meta_link_limit(link, limit_ms);
    return link;
}

void kw_cli_meta_close(struct kw_cli_meta_link *link, struct kw_cli_meta_target *target) {
    if (link != NULL) kw_cli_meta_link_free(link);
    kw_cli_meta_target_deinit(target);
}

int kw_cli_meta_failed(const struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, const char *what) {
    const char *error = kw_cli_meta_link_error(link);
    switch (kw_cli_meta_link_code(link)) {
    case KW_EUNREACHABLE:
        kw_report_error("Command '%s' failed: cannot reach any metadata node (%s). Last error: %s", what,
                        target->origin, error);
        break;
    case KW_EINDOUBT:
        kw_report_error("Command '%s' may or may not have taken effect, because its response was lost. Run `keyway-cli "
                        "status` to check. Last error: %s",
                        what, error);
        break;
    case KW_ENOTLEADER:
        kw_report_error("Command '%s' failed: the metadata service has no leader. Check that a majority of the "
                        "metadata nodes are running. Last error: %s",
                        what, error);
        break;
    default: kw_report_error("Command '%s' failed: %s", what, error); break;
    }
    return KW_EXIT_FAILED;
}

static int run(const struct action *action, int argc, char **argv) {
    struct kw_cli_meta_options options = {.timeout_s = DEFAULT_TIMEOUT_S};
    bool leave;
    int code = parse(&options, action, argc, argv, &leave);
    if (leave) return code;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&options.target, options.timeout_s * 1000);
    code = link != NULL ? action->run(link, &options) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &options.target);
    return code;
}

int kw_cli_command_meta(int argc, char **argv) {
    if (argc < 2) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "help") == 0) return help();
    size_t nth = kw_cli_args_action("meta", argv[1], actions, KW_ARRAY_LEN(actions), sizeof(actions[0]));
    return nth < KW_ARRAY_LEN(actions) ? run(&actions[nth], argc - 1, argv + 1) : KW_EXIT_USAGE;
}
