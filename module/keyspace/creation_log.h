/* Remembers which keys this node has created recently, for the renewal of a lost WATCH. Main thread only. */
#pragma once

#include "module/server/api.h"

/* Call it for each key that is created. */
void kw_creation_log_add(const rm_string *key);

/*
 * Empties the log. Call it at startup, and when a load starts or ends, because a snapshot omits the keys that came and
 * went.
 */
void kw_creation_log_restart(void);

/*
 * KW.CREATED max_us key [key ...]. Replies with the microseconds, at most max_us, for which this shard has certainly
 * not created any of the keys. Fails with TRYAGAIN unless the node is a primary that may serve keys.
 */
int kw_creation_log_command(rm_context *context, rm_string **argv, int argc);
