/* Applies key families (cluster/keyspace/family.h) to commands in database 0. Call on the worker's thread. */
#ifndef KW_PROXY_FAMILIES_FAMILY_H
#define KW_PROXY_FAMILIES_FAMILY_H

#include <stdbool.h>

struct kw_mapping;

/* Applies the options of the command's family, and maps its keys if they need that: see keyspace/mapping.h. */
bool kw_family_map(struct kw_mapping *mapping);

#endif
