/*
 * Queries a key on its Redis node. The node rejects that while a transaction has locked the key, and the busiest keys
 * are locked most of the time. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "base/arg.h"

/* Returns true if the node has rejected the query for now, because of a lock, a missing lease or a long script. */
bool kw_cli_locked_key_is_rejection(const redisReply *reply);

/*
 * Repeats `query`, a format such as "PTTL %.*s", for a few seconds until the node runs it. Returns the last reply, like
 * kw_cli_link_command. If that is still a rejection, sets `*stays_locked`. No call waits while that is set, so keep it
 * for each node: one without a lease rejects every key.
 */
redisReply *kw_cli_locked_key_query(redisContext *link, bool *stays_locked, const char *query, struct kw_arg key);
