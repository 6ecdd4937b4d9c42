/* The counters of each key family, and KEYWAY FAMILY STATS. Worker thread only. */
#pragma once

#include "proxy/session/handler.h"

kw_command_handler kw_family_counters_cmd_stats;

/* Reports the worker's changed counters to the metadata service every two seconds. Call it on each tick. */
void kw_family_counters_tick(struct kw_worker *worker);
