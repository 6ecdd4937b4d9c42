/* The JSON report and CPU time accounting. */
#pragma once

#include "bench/load/run.h"

/* Cumulative CPU time, in seconds, of this process and the --watch processes. */
struct load_cpu {
    double self;
    double watched[LOAD_WATCHED_MAX];
};

/* Samples CPU times. Exits if a watched process no longer exists. */
void load_cpu_read(struct load_cpu *cpu, const struct load_options *options);

/*
 * Prints the report. `before` is the sample from the start of the phase. `deliveries` is per-message latency, or NULL.
 */
void load_report_print(const struct load_options *options, const struct load_stats *stats,
                       const struct load_cpu *before, const struct load_histogram *deliveries);
