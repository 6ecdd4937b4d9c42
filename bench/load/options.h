/* The command-line options of bench_load. Invalid options exit the process with status 2. */
#pragma once

#include <stdint.h>
#include <sys/types.h>

#include "bench/load/workloads.h"
#include "cluster/topology/seeds.h"

enum { LOAD_COMMANDS_MAX = 64, LOAD_WATCHED_MAX = 64, LOAD_MESSAGE_MIN = 32 };

struct load_addresses {
    struct kw_seed *list; /* owned */
    int count;
};

struct load_options {
    struct load_addresses targets;
    struct load_addresses prepare; /* cluster nodes for setup; if empty, setup uses the targets */
    const struct load_workload *workload;
    const char *commands[LOAD_COMMANDS_MAX]; /* borrowed from argv */
    uint64_t command_count;
    pid_t watched[LOAD_WATCHED_MAX];
    uint64_t watched_count;
    bool cluster;
    bool fill;
    bool together;
    bool skewed, zipfian;
    bool shared, uniform;
    const char *progress; /* borrowed from argv, or NULL */
    uint64_t poll_us;
    uint64_t connections;
    uint64_t pipeline;
    uint64_t requests; /* 0 runs for `seconds` instead */
    double seconds;
    double rate; /* total requests per second; 0 selects a closed loop */
    uint64_t keys;
    uint64_t boards;
    uint64_t size; /* value size in bytes */
    uint64_t seed;
    uint64_t subscribers;
    uint64_t warmup; /* requests */
    uint64_t database;
};

void load_options_parse(struct load_options *options, int argc, char **argv);
void load_options_deinit(struct load_options *options);
