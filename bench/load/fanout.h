/* The pub/sub fan-out workload: one channel with many subscribers. */
#pragma once

#include "bench/load/report.h"

/* Runs the workload and prints its report. Exits the process if a message is lost, duplicated or reordered. */
void load_fanout(const struct load_options *options, const struct load_nodes *nodes, struct kw_pool *pool);
