/* Setup before a run: scripts, consumer groups and initial data. */
#pragma once

#include "bench/load/frame.h"
#include "bench/load/nodes.h"

/*
 * Prepares `nodes` for the workload. A failed SCRIPT LOAD is only a warning, because some proxies do not support it and
 * EVALSHA reports a missing script anyway. Any other failure exits the process.
 */
void load_prepare(const struct load_options *options, const struct load_nodes *nodes, const struct load_value *value,
                  struct kw_pool *pool);
