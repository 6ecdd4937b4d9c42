/* The command-line options of bench_meta. Invalid options exit the process with status 2. */
#pragma once

#include <stdint.h>

#include "bench/load_meta/link.h"
#include "cluster/topology/seeds.h"

enum meta_work { META_WORK_NONE, META_WORK_LOAD, META_WORK_LOCK, META_WORK_FAILOVER, META_WORK_PUSH };

struct meta_options {
    struct kw_seed *targets; /* owned */
    struct kw_seed *leader;  /* owned; for the push workload */
    int target_count, leader_count;
    const struct meta_protocol *protocol;
    enum meta_work work;
    enum meta_request request; /* for META_WORK_LOAD and META_WORK_FAILOVER */
    const char *workload;
    const char *secret, *table;
    const char *text[2]; /* file names for the push workload */
    uint64_t clients, pipeline, requests, keys, size, kill, watchers, changes;
    double seconds, warmup, rate;
    bool sequential;
};

void meta_options_parse(struct meta_options *options, int argc, char **argv);
void meta_options_deinit(struct meta_options *options);
