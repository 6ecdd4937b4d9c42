/* Table-driven option parsing. Each row gives an option's type and the offset of its field. */
#include "bench/load_meta/options.h"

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
    OPTION_PROTOCOL,
    OPTION_WORK
};

struct option {
    const char *name;
    enum option_kind kind;
    size_t offset, count_offset; /* count_offset is for OPTION_ADDRESSES */
    const char *value;           /* the placeholder in the usage text */
    const char *help;
};

#define AT(field) offsetof(struct meta_options, field)

static const struct option table[] = {
    {"--protocol", OPTION_PROTOCOL, 0, 0, "NAME", "keyway or etcd"},
    {"--targets", OPTION_ADDRESSES, AT(targets), AT(target_count), "HOST:PORT,...", "Connect to these nodes in turn"},
    {"--workload", OPTION_WORK, 0, 0, "NAME", "put, get (linearizable), ping, lock, failover, lock-failover or push"},
    {"--secret", OPTION_TEXT, AT(secret), 0, "TEXT", "Secret of keyway-meta"},
    {"--table", OPTION_TEXT, AT(table), 0, "NAME", "Use this keyway-meta table (default: config)"},
    {"--clients", OPTION_COUNT, AT(clients), 0, "N", "connections (1)"},
    {"--pipeline", OPTION_COUNT, AT(pipeline), 0, "N", "Requests in flight per connection (default: 1)"},
    {"--requests", OPTION_COUNT, AT(requests), 0, "N", "Measure this many requests"},
    {"--seconds", OPTION_REAL, AT(seconds), 0, "S", "Measure for this many seconds"},
    {"--warmup", OPTION_REAL, AT(warmup), 0, "S", "Run for this many seconds before measuring"},
    {"--rate", OPTION_REAL, AT(rate), 0, "R", "Send this many requests per second, regardless of replies"},
    {"--keys", OPTION_COUNT, AT(keys), 0, "N", "Use this many keys (default: 1000)"},
    {"--sequential", OPTION_FLAG, AT(sequential), 0, "", "Use the keys in order instead of at random"},
    {"--size", OPTION_COUNT, AT(size), 0, "BYTES", "Value size (default: 100)"},
    {"--kill", OPTION_COUNT, AT(kill), 0, "PID", "failover: kill this process; the targets are the other nodes"},
    {"--leader", OPTION_ADDRESSES, AT(leader), AT(leader_count), "HOST:PORT", "push: change the slot map on this node"},
    {"--text-a", OPTION_TEXT, AT(text[0]), 0, "FILE", "push: first CLUSTER NODES output"},
    {"--text-b", OPTION_TEXT, AT(text[1]), 0, "FILE", "push: second CLUSTER NODES output"},
    {"--watchers", OPTION_COUNT, AT(watchers), 0, "N", "push: watching connections (default: 50)"},
    {"--changes", OPTION_COUNT, AT(changes), 0, "N", "push: slot map changes (default: 20)"},
};

static const struct {
    const char *name;
    enum meta_work work;
    enum meta_request request;
} workloads[] = {{"put", META_WORK_LOAD, META_PUT},          {"get", META_WORK_LOAD, META_GET},
                 {"ping", META_WORK_LOAD, META_PING},        {"lock", META_WORK_LOCK, META_LOCK},
                 {"failover", META_WORK_FAILOVER, META_PUT}, {"lock-failover", META_WORK_FAILOVER, META_LOCK},
                 {"push", META_WORK_PUSH, META_PUT}};

[[noreturn]] static void usage_error(const char *fmt, ...) KW_PRINTF(1, 2);

static void usage_error(const char *fmt, ...) {
    char text[512];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    (void)fprintf(stderr, "bench_meta: %s (--help shows all options)\n", text);
    exit(LOAD_EXIT_USAGE);
}

static void usage_print(void) {
    (void)puts("usage: bench_meta OPTION ...\n\nGenerates load on a metadata service and prints one line of JSON.\n");
    for (size_t i = 0; i < KW_ARRAY_LEN(table); i++) {
        (void)printf("  %-12s %-14s %s\n", table[i].name, table[i].value, table[i].help);
    }
}

static uint64_t count_parse(const char *name, const char *text) {
    char *end = NULL;
    errno = 0;
    unsigned long long value = strtoull(text, &end, 10);
    if (errno != 0 || *text < '0' || *text > '9' || *end != '\0' || value < 1 || value > 1ULL << 32) {
        usage_error("%s takes a number from 1 to 2^32, not '%s'", name, text);
    }
    return value;
}

static double real_parse(const char *name, const char *text) {
    char *end = NULL;
    double value = strtod(text, &end);
    if (*end != '\0' || !isfinite(value) || value <= 0) usage_error("%s takes a number above 0, not '%s'", name, text);
    return value;
}

static void addresses_parse(const struct option *option, const char *text, struct kw_seed **list, int *count) {
    char why[256];
    kw_free(*list);
    *list = NULL;
    *count = kw_seeds_parse(list, text, why, sizeof(why));
    if (*count <= 0) usage_error("%s: %s", option->name, why);
}

static void protocol_parse(struct meta_options *options, const char *text) {
    const struct meta_protocol *const known[] = {&meta_protocol_resp, &meta_protocol_grpc};
    options->protocol = NULL;
    for (size_t i = 0; i < KW_ARRAY_LEN(known); i++) {
        if (strcmp(known[i]->name, text) == 0) options->protocol = known[i];
    }
    if (!options->protocol) usage_error("unknown protocol '%s'", text);
}

static void work_parse(struct meta_options *options, const char *text) {
    options->work = META_WORK_NONE;
    for (size_t i = 0; i < KW_ARRAY_LEN(workloads); i++) {
        if (strcmp(workloads[i].name, text) != 0) continue;
        options->work = workloads[i].work;
        options->request = workloads[i].request;
        options->workload = workloads[i].name;
    }
    if (options->work == META_WORK_NONE) usage_error("unknown workload '%s'", text);
}

static void option_apply(struct meta_options *options, const struct option *option, const char *value) {
    char *field = (char *)options + option->offset;
    char *count = (char *)options + option->count_offset;
    switch (option->kind) {
    case OPTION_FLAG: *(bool *)(void *)field = true; break;
    case OPTION_COUNT: *(uint64_t *)(void *)field = count_parse(option->name, value); break;
    case OPTION_REAL: *(double *)(void *)field = real_parse(option->name, value); break;
    case OPTION_TEXT: *(const char **)(void *)field = value; break;
    case OPTION_ADDRESSES:
        addresses_parse(option, value, (struct kw_seed **)(void *)field, (int *)(void *)count);
        break;
    case OPTION_PROTOCOL: protocol_parse(options, value); break;
    case OPTION_WORK: work_parse(options, value); break;
    }
}

static void validate(const struct meta_options *options) {
    if (!options->protocol) usage_error("--protocol is missing");
    if (options->work == META_WORK_NONE) usage_error("--workload is missing");
    if (options->target_count == 0) usage_error("--targets is missing");
    bool resp = options->protocol == &meta_protocol_resp;
    bool load = options->work == META_WORK_LOAD || options->work == META_WORK_LOCK;
    if (load && (options->requests > 0) == (options->seconds > 0)) usage_error("either --requests or --seconds");
    if (!resp && (options->request == META_PING || options->work == META_WORK_PUSH)) {
        usage_error("etcd has no workload %s", options->workload);
    }
    if (options->work == META_WORK_FAILOVER && options->kill == 0) usage_error("workload failover requires --kill");
    if (options->work == META_WORK_PUSH && (options->leader_count != 1 || !options->text[0] || !options->text[1])) {
        usage_error("workload push requires --leader, --text-a and --text-b");
    }
}

static const struct option *option_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(table); i++) {
        if (strcmp(table[i].name, name) == 0) return &table[i];
    }
    usage_error("unknown option '%s'", name);
}

void meta_options_parse(struct meta_options *options, int argc, char **argv) {
    *options = (struct meta_options){.secret = "",
                                     .table = "config",
                                     .clients = 1,
                                     .pipeline = 1,
                                     .keys = 1000,
                                     .size = 100,
                                     .watchers = 50,
                                     .changes = 20};
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            usage_print();
            exit(0);
        }
        const struct option *option = option_find(argv[i]);
        bool flag = option->kind == OPTION_FLAG;
        if (!flag && i + 1 == argc) usage_error("%s requires a value", option->name);
        option_apply(options, option, flag ? NULL : argv[++i]);
    }
    validate(options);
}

void meta_options_deinit(struct meta_options *options) {
    kw_free(options->targets);
    kw_free(options->leader);
}
