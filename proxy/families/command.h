/* Handlers for KEYWAY FAMILY. See proxy/session/call.h. */
#pragma once

#include "proxy/session/call.h"

kw_command_handler kw_cmd_keyway_family_list, kw_cmd_keyway_family_change, kw_cmd_keyway_family_stats;

/* Reports the worker's changed counters to the metadata service every two seconds. Call it on each tick. */
void kw_family_stats_tick(struct kw_worker *worker);
