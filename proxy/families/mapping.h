/* Applies key families (cluster/keyspace/families.h) to commands in database 0. Call on the worker's thread. */
#pragma once

#include "proxy/session/handler.h"

/* Applies the options of the command's family, and maps its keys if they need that: see dispatch/key_mapping.h. */
bool kw_family_mapping_apply(struct kw_key_mapping *mapping);

/* Makes the call as durable as the family of `name` requires, for a key that it writes from another database. */
void kw_family_mapping_require_replicas(struct kw_call *call, const struct kw_arg *name);
