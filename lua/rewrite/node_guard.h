/*
 * The guard for a script that runs on one node without the cross-slot runtime, in a database that spans all shards. It
 * rejects FLUSHDB, KEYS and similar calls, which would see only a part of the database along with other databases'
 * keys, and it hides the module's commands. It prevents accidents. It is not a security boundary, unlike
 * acl_preamble.h, because the script can still reach the server's own table through `_G`. Any thread.
 */
#ifndef KW_LUA_REWRITE_NODE_GUARD_H
#define KW_LUA_REWRITE_NODE_GUARD_H

#include "base/arg.h"
#include "base/str.h"

/* Ends the guard in a script's text. */
#define KW_NODE_GUARD_END " --[[end of node guard]];"

/* Appends the script with the guard at the start of its first line of code, so that line numbers do not change. */
void kw_node_guard_add(const struct kw_arg *script, struct kw_str *out);

#endif
