/*
 * The ACL preamble enforces the caller's permissions inside a script, on nodes that do not know Keyway's users. It
 * shadows `redis` with a table whose call() and pcall() check each command (acl_preamble.lua), and hides every name
 * that leads to the globals. The script follows in the same block, so it cannot escape that scope.
 *
 * The script is analyzed only to keep the preamble short and fast. The check fails closed: a wrong analysis may deny a
 * permitted command, but never runs one unchecked. See docs/decisions/0017-script-rights.md. Thread-safe.
 */
#ifndef KW_LUA_REWRITE_ACL_PREAMBLE_H
#define KW_LUA_REWRITE_ACL_PREAMBLE_H

#include "base/arg.h"
#include "base/str.h"
#include "cluster/acl/check.h"

struct kw_lua_token;

/*
 * Appends the script with a preamble on its first line of code. The checks depend on the user's permissions, the known
 * commands and, if the user has database rules, the selected `database`. If `user` is NULL, there are none.
 *
 * The node guard is for a script that runs on one node without the cross-slot runtime, in a database that spans all
 * shards. It rejects FLUSHDB, KEYS and similar calls, and hides the module's commands. It only prevents accidents: the
 * script can still reach the server's table through `_G`.
 */
void kw_acl_preamble_add(const struct kw_user *user, unsigned database, bool guards_node, const struct kw_arg *script,
                         struct kw_str *out);

/* Returns the script without its preamble. The result points into `text`, or into `buffer`, which must be empty. */
struct kw_arg kw_acl_preamble_remove(struct kw_arg text, struct kw_str *buffer);

/* Returns true for a field of `redis` that runs no commands, and that restricted users may therefore use. */
bool kw_acl_preamble_is_harmless(const struct kw_lua_token *field);

/* Returns true if an error reply, or a prefix of it, is a denial from the preamble. */
bool kw_acl_preamble_is_error(const char *error, size_t len);

/*
 * Strips the "(denied: ...)" annotation from such an error, leaving Redis's message. Returns the reason and appends the
 * command, key or channel to `object`. Leaves other errors unchanged and returns KW_DENIED_NOTHING.
 */
enum kw_denial kw_acl_preamble_take_denial(char *error, size_t *len, struct kw_str *object);

#endif
