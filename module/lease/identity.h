/* Keeps a replica from copying a node that has taken over its primary's address, or claims its slots. */
#pragma once

#include "module/server/api.h"

/* Requests kw_identity_announce() to run again, because the role or the configuration has changed. */
void kw_identity_invalidate(void);
/* Adds the primary's ID to the replication handshake, if requested. Call it after the fence has been updated. */
void kw_identity_announce(void);
/* Inspects a REPLCONF, and rewrites it. */
void kw_identity_check(rm_command *replconf);
