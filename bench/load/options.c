/*
 * Table-driven option parsing. Each row gives an option's type and the offset of its field. Constraints between options
 * are checked last. An error prints one line to standard error and exits with status 2.
 */
#include "bench/load/options.h"

#include <errno.h>
#include <math.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "bench/load/load.h"

enum option_kind {
    OPTION_FLAG,
    OPTION_COUNT,
    OPTION_REAL,
    OPTION_TEXT,
    OPTION_ADDRESSES,
    OPTION_WORKLOAD,
    OPTION_COMMAND,
    OPTION_PIDS
};

struct option {
    const char *name;
    enum option_kind kind;
    size_t offset;
    uint64_t min, max; /* for OPTION_COUNT */
    const char *value; /* the placeholder in the usage text */
    const char *help;
};

#define AT(field) offsetof(struct load_options, field)

static const struct option table[] = {
    {"--targets", OPTION_ADDRESSES, AT(targets), 0, 0, "HOST:PORT,...", "Distribute connections over these servers"},
    {"--cluster", OPTION_FLAG, AT(cluster), 0, 0, "", "Route by the first target's CLUSTER SLOTS"},
    {"--workload", OPTION_WORKLOAD, AT(workload), 0, 0, "NAME", "Run one of the workloads listed below"},
    {"--connections", OPTION_COUNT, AT(connections), 1, 1000000, "N", "Clients, or fanout publishers (default: 50)"},
    {"--pipeline", OPTION_COUNT, AT(pipeline), 1, 1000000, "N", "Requests in flight per client (default: 1)"},
    {"--requests", OPTION_COUNT, AT(requests), 1, 1ULL << 50, "N", "Measure this many requests"},
    {"--seconds", OPTION_REAL, AT(seconds), 0, 0, "S", "Measure for this many seconds"},
    {"--rate", OPTION_REAL, AT(rate), 0, 0, "R", "Send this many requests per second in total"},
    {"--keys", OPTION_COUNT, AT(keys), 1, 1ULL << 32, "N", "Use this many keys (default: 100000)"},
    {"--boards", OPTION_COUNT, AT(boards), 1, 1000, "N", "Use this many leaderboards (default: 16)"},
    {"--size", OPTION_COUNT, AT(size), 1, 512ULL << 20, "BYTES", "Value or message size (default: 64)"},
    {"--seed", OPTION_COUNT, AT(seed), 0, UINT64_MAX, "N", "Seed for choosing keys (default: 1)"},
    {"--subscribers", OPTION_COUNT, AT(subscribers), 1, 1000000, "N", "Subscribers in the fanout workload"},
    {"--command", OPTION_COMMAND, AT(commands), 0, 0, "'WORD ...'", "Command for the command workload; repeatable"},
    {"--together", OPTION_FLAG, AT(together), 0, 0, "", "Send all --command values as one request, with one __item__"},
    {"--skewed", OPTION_FLAG, AT(skewed), 0, 0, "", "Send 10% of the requests to 0.1% of the keys"},
    {"--zipfian", OPTION_FLAG, AT(zipfian), 0, 0, "", "Choose keys by Zipf's law with the exponent 0.99"},
    {"--uniform", OPTION_FLAG, AT(uniform), 0, 0, "", "Fill each pipeline with one of the --command values"},
    {"--shared", OPTION_FLAG, AT(shared), 0, 0, "", "Refill a pipeline as its replies arrive, like separate callers"},
    {"--poll", OPTION_COUNT, AT(poll_us), 1, 999999, "MICROSECONDS", "Poll for replies at this interval"},
    {"--progress", OPTION_TEXT, AT(progress), 0, 0, "FILE", "Share the request count and a stop flag in this file"},
    {"--database", OPTION_COUNT, AT(database), 0, 15, "N", "Select this database (default: 0)"},
    {"--warmup", OPTION_COUNT, AT(warmup), 0, 1ULL << 50, "N", "Send this many requests before measuring"},
    {"--fill", OPTION_FLAG, AT(fill), 0, 0, "", "Write the workload's data first"},
    {"--prepare", OPTION_ADDRESSES, AT(prepare), 0, 0, "HOST:PORT,...",
     "Load scripts, groups and --fill data through these cluster nodes instead of the targets"},
    {"--watch", OPTION_PIDS, AT(watched), 0, 0, "PID,...", "Report the CPU time of these processes"},
};

static const uint64_t FILL_BYTES_MAX = 8ULL << 30;

[[noreturn]] static void usage_error(const char *fmt, ...) KW_PRINTF(1, 2);

static void usage_error(const char *fmt, ...) {
    char text[512];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    (void)fprintf(stderr, "bench_load: %s (--help lists the options)\n", text);
    exit(LOAD_EXIT_USAGE);
}

static void usage_print(void) {
    (void)printf("usage: bench_load --targets HOST:PORT --workload NAME (--requests N | --seconds S) [OPTION ...]\n\n");
    for (size_t i = 0; i < KW_ARRAY_LEN(table); i++) {
        (void)printf("  %-13s %-13s  %s\n", table[i].name, table[i].value, table[i].help);
    }
    (void)printf("\nworkloads:\n");
    for (const struct load_workload *w = NULL; (w = load_workload_next(w));) {
        (void)printf("  %-13s %s\n", w->name, w->summary);
    }
    (void)printf("\nThe clients log in with BENCH_PASSWORD, if that is set.\n");
    (void)printf("Prints one line of JSON. Exit codes: 0 success, 1 failure, 2 invalid options.\n");
}

static uint64_t count_parse(const char *name, const char *text, uint64_t min, uint64_t max) {
    char *end = NULL;
    errno = 0;
    unsigned long long value = strtoull(text, &end, 10);
    if (*text < '0' || *text > '9' || *end != '\0' || errno != 0 || value < min || value > max) {
        usage_error("%s takes a number from %llu to %llu, not '%s'", name, (unsigned long long)min,
                    (unsigned long long)max, text);
    }
    return value;
}

static double real_parse(const char *name, const char *text) {
    char *end = NULL;
    double value = strtod(text, &end);
    if (*end != '\0' || !isfinite(value) || value <= 0) {
        usage_error("%s takes a number above 0, not '%s'", name, text);
    }
    return value;
}

static void addresses_parse(const char *name, const char *text, struct load_addresses *addresses) {
    char why[256];
    kw_free(addresses->list);
    addresses->list = NULL;
    addresses->count = kw_seeds_parse(&addresses->list, text, why, sizeof(why));
    if (addresses->count <= 0) usage_error("%s: %s", name, why);
}

static void pids_parse(struct load_options *options, const char *name, const char *text) {
    char *copy = kw_strdup(text);
    char *rest = NULL;
    for (char *word = strtok_r(copy, ",", &rest); word; word = strtok_r(NULL, ",", &rest)) {
        if (options->watched_count == LOAD_WATCHED_MAX) usage_error("%s takes at most %d", name, LOAD_WATCHED_MAX);
        options->watched[options->watched_count++] = (pid_t)count_parse(name, word, 1, INT32_MAX);
    }
    kw_free(copy);
}

static void option_apply(struct load_options *options, const struct option *option, const char *value) {
    char *field = (char *)options + option->offset;
    switch (option->kind) {
    case OPTION_FLAG: *(bool *)(void *)field = true; break;
    case OPTION_COUNT: *(uint64_t *)(void *)field = count_parse(option->name, value, option->min, option->max); break;
    case OPTION_REAL: *(double *)(void *)field = real_parse(option->name, value); break;
    case OPTION_TEXT: *(const char **)(void *)field = value; break;
    case OPTION_ADDRESSES: addresses_parse(option->name, value, (struct load_addresses *)(void *)field); break;
    case OPTION_WORKLOAD:
        options->workload = load_workload_find(value);
        if (!options->workload) usage_error("unknown workload '%s'", value);
        break;
    case OPTION_COMMAND:
        if (options->command_count == LOAD_COMMANDS_MAX) usage_error("more than %d commands", LOAD_COMMANDS_MAX);
        if (value[strspn(value, " \t")] == '\0') usage_error("--command requires a command");
        options->commands[options->command_count++] = value;
        break;
    case OPTION_PIDS: pids_parse(options, option->name, value); break;
    }
}

static const struct option *option_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(table); i++) {
        if (strcmp(table[i].name, name) == 0) return &table[i];
    }
    usage_error("unknown option '%s'", name);
}

/* Checks the constraints between options. */
static void validate(const struct load_options *options) {
    const struct load_workload *workload = options->workload;
    if (options->targets.count == 0) usage_error("--targets is missing");
    if (!workload) usage_error("--workload is missing");
    bool idle = workload->kind == LOAD_IDLE;
    bool fanout = workload->kind == LOAD_FANOUT;
    bool custom_commands = workload->kind == LOAD_COMMANDS && !workload->commands[0];
    if (options->requests > 0 && options->seconds > 0) usage_error("--requests and --seconds are mutually exclusive");
    if (!idle && options->requests == 0 && options->seconds == 0) usage_error("--requests or --seconds is missing");
    if (idle && (options->requests > 0 || options->seconds > 0 || options->rate > 0 || options->warmup > 0)) {
        usage_error("workload idle runs until stdin closes; omit --requests, --seconds, --rate or --warmup");
    }
    if (custom_commands && options->command_count == 0) usage_error("workload command requires --command");
    if (!custom_commands && options->command_count > 0) usage_error("--command is for workload command only");
    if (!custom_commands && options->together) usage_error("--together is for workload command only");
    if (options->uniform && (!custom_commands || options->together || options->shared))
        usage_error("--uniform is for workload command only, without --together and --shared");
    if (options->skewed && options->zipfian) usage_error("--skewed and --zipfian are mutually exclusive");
    if (fanout && options->subscribers == 0) usage_error("workload fanout requires --subscribers");
    if (fanout && options->size < LOAD_MESSAGE_MIN)
        usage_error("a fanout message must be at least %d bytes", LOAD_MESSAGE_MIN);
    if (!fanout && options->subscribers > 0) usage_error("--subscribers is for workload fanout only");
    if (options->fill && !workload->fill) usage_error("workload %s has nothing to --fill", workload->name);
    if (options->fill && options->keys * options->size > FILL_BYTES_MAX) {
        usage_error("--fill would write %.1f GiB: use fewer --keys or a smaller --size",
                    (double)(options->keys * options->size) / (double)(1ULL << 30));
    }
}

void load_options_parse(struct load_options *options, int argc, char **argv) {
    *options =
        (struct load_options){.connections = 50, .pipeline = 1, .keys = 100000, .boards = 16, .size = 64, .seed = 1};
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            usage_print();
            exit(0);
        }
        const struct option *option = option_find(argv[i]);
        if (option->kind == OPTION_FLAG) {
            option_apply(options, option, NULL);
            continue;
        }
        if (++i == argc) usage_error("%s requires a value", option->name);
        option_apply(options, option, argv[i]);
    }
    validate(options);
}

void load_options_deinit(struct load_options *options) {
    kw_free(options->targets.list);
    kw_free(options->prepare.list);
}
