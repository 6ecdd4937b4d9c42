/*
 * The line that holds a script to the rights of its caller, on nodes that know nothing of Keyway's users. It replaces
 * `redis` by a table whose call() and pcall() check each command first (acl_preamble.lua), and hides every name that
 * leads to the global variables. The script follows in the same block, so no text can leave the scope of these names.
 *
 * The text of the script is read only to keep the line short. Where that reading is misled, a command is refused that
 * could have run; none runs unchecked. docs/decisions/0017-script-rights.md has the reasons. Any thread.
 */
#ifndef KW_LUA_REWRITE_ACL_PREAMBLE_H
#define KW_LUA_REWRITE_ACL_PREAMBLE_H

#include "base/arg.h"
#include "base/str.h"
#include "cluster/acl/check.h"

/* Appends the script with the line in front. It depends on user->rights, on the commands that are known, and, if the
 * user has database rules, on the selected `database`. */
void kw_rights_add_line(const struct kw_user *user, unsigned database, const struct kw_arg *script, struct kw_str *out);

/*
 * Appends the script with the node guard on its first line of code. The guard is for a script that runs on one node
 * without the cross-slot runtime, in a database that spans all shards. It rejects FLUSHDB, KEYS and similar calls, and
 * hides the module's commands. It only prevents accidents: the script can still reach the server's table through `_G`.
 */
void kw_node_guard_add(const struct kw_arg *script, struct kw_str *out);

/* What follows the line or the node guard; the whole text if it has neither. */
struct kw_arg kw_rights_behind_line(const struct kw_arg *text);

/* Whether an error reply, or its beginning, is a refusal by the line. */
bool kw_rights_is_error(const char *error, size_t len);

/*
 * Takes the note out of such an error that says what was refused; the rest is what Redis would say. Returns the reason,
 * and appends the command, key or channel to `object`. Any other error stays as it is: KW_DENIED_NOTHING.
 */
enum kw_denial kw_rights_take_note(char *error, size_t *len, struct kw_str *object);

#endif
