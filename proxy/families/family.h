/* Applies key families (cluster/keyspace/family.h) to commands in database 0. Call on the worker's thread. */
#pragma once

#include "proxy/session/call.h"

kw_command_handler kw_cmd_keyway_family_list, kw_cmd_keyway_family_change, kw_cmd_keyway_family_stats;

/* Reports the worker's changed counters to the metadata service every two seconds. Call it on each tick. */
void kw_family_stats_tick(struct kw_worker *worker);

/* Applies the options of the command's family, and maps its keys if they need that: see dispatch/key_mapping.h. */
bool kw_family_map(struct kw_mapping *mapping);

/* Makes the call as durable as the family of `name` requires, for a key that it writes from another database. */
void kw_family_require_replicas(struct kw_worker *worker, struct kw_call *call, const struct kw_arg *name);
