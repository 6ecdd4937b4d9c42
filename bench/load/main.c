/*
 * bench_load: generates load on a Redis endpoint or cluster and prints the results as one line of JSON. It parses the
 * options, prepares the data, and runs the workload. A failed run prints no report.
 */
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>

#include "base/alloc.h"
#include "bench/load/fanout.h"
#include "bench/load/idle.h"
#include "bench/load/load.h"
#include "bench/load/prepare.h"
#include "bench/load/report.h"
#include "bench/load/sources.h"

enum { FILES_SPARE = 64 };

void load_die(const char *fmt, ...) {
    int saved = errno;
    va_list args;
    (void)fputs("bench_load: ", stderr);
    va_start(args, fmt);
    errno = saved; /* for %m */
    (void)vfprintf(stderr, fmt, args);
    va_end(args);
    (void)fputc('\n', stderr);
    exit(LOAD_EXIT_FAILED);
}

/* Raises the open file limit to allow this many connections. */
static void raise_file_limit(uint64_t connections) {
    struct rlimit limit;
    rlim_t wanted = connections + FILES_SPARE;
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0) load_die("getrlimit: %m");
    if (limit.rlim_cur >= wanted) return;
    struct rlimit raised = {.rlim_cur = wanted, .rlim_max = limit.rlim_max > wanted ? limit.rlim_max : wanted};
    if (setrlimit(RLIMIT_NOFILE, &raised) != 0) {
        load_die("%llu connections need a limit of %llu open files (ulimit -n): %m", (unsigned long long)connections,
                 (unsigned long long)wanted);
    }
}

static struct load_source *source_new(const struct load_options *options, const struct load_nodes *nodes,
                                      const struct load_value *value, const struct load_generator *generator) {
    const struct load_workload *workload = options->workload;
    size_t count = 0;
    if (workload->kind == LOAD_STREAM) return load_source_stream((uint32_t)options->connections, value, generator);
    if (options->together) {
        return load_source_commands_together(options->commands, options->command_count, value, generator);
    }
    if (options->uniform)
        return load_source_commands_uniform(options->commands, options->command_count, value, generator);
    if (!workload->commands[0]) {
        return load_source_commands(options->commands, options->command_count, NULL, 0, value, generator);
    }
    if (workload->repeat && nodes->cluster) {
        return load_source_split(workload->commands[0], workload->repeat, workload->times, value, generator);
    }
    while (workload->commands[count]) count++;
    return load_source_commands(workload->commands, count, workload->repeat, workload->times, value, generator);
}

/* Runs any workload except fan-out. */
static void run_requests(const struct load_options *options, const struct load_nodes *nodes,
                         const struct load_value *value, struct kw_pool *pool) {
    struct load_generator generator;
    struct load_run *run = kw_calloc(1, sizeof(*run));
    struct load_cpu before;
    load_generator_init(&generator, options);
    load_nodes_select((unsigned)options->database);
    struct load_source *source = source_new(options, nodes, value, &generator);
    struct load_run_options run_options = {
        .clients = (uint32_t)options->connections,
        .pipeline = (uint32_t)options->pipeline,
        .is_shared = options->shared,
        .rate = options->rate,
        .poll_us = (uint32_t)options->poll_us,
        .progress = options->progress ? load_progress_map(options->progress) : NULL,
    };
    load_run_init(run, &run_options, nodes, source, &generator, pool);
    if (options->warmup > 0) load_run_phase(run, options->warmup, 0);
    load_cpu_read(&before, options);
    if (options->workload->kind == LOAD_IDLE) {
        load_idle(run);
    } else {
        load_run_phase(run, options->requests, options->seconds);
    }
    load_report_print(options, &run->stats, &before, NULL);
    load_run_deinit(run);
    load_source_free(source);
    kw_free(run);
}

static void prepare(const struct load_options *options, const struct load_nodes *nodes, const struct load_value *value,
                    struct kw_pool *pool) {
    if (options->prepare.count == 0) {
        load_prepare(options, nodes, value, pool);
        return;
    }
    struct load_nodes backends;
    load_nodes_init(&backends, &options->prepare, true);
    load_prepare(options, &backends, value, pool);
    load_nodes_deinit(&backends);
}

int main(int argc, char **argv) {
    struct load_options options;
    struct load_nodes nodes;
    struct load_value value;
    load_options_parse(&options, argc, argv);
    struct kw_pool *pool = kw_pool_new();
    load_nodes_init(&nodes, &options.targets, options.cluster);
    raise_file_limit((options.connections + options.subscribers) * (options.cluster ? nodes.count : 1));
    load_value_init(&value, pool, options.size);
    prepare(&options, &nodes, &value, pool);
    if (options.workload->kind == LOAD_FANOUT) {
        load_fanout(&options, &nodes, pool);
    } else {
        run_requests(&options, &nodes, &value, pool);
    }
    load_value_deinit(&value);
    load_nodes_deinit(&nodes);
    kw_pool_free(pool);
    load_options_deinit(&options);
    return 0;
}
