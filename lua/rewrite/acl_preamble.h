/*
 * The ACL preamble enforces the caller's permissions inside a script, on nodes that do not know Keyway's users. It
 * shadows `redis` with a table whose call() and pcall() check each command (acl_preamble.lua), and hides every name
 * that leads to the globals. The script follows in the same block, so it cannot escape that scope.
 *
 * The facts serve only to keep the preamble short and fast. The check fails closed: wrong facts may deny a
 * permitted command, but never run one unchecked. See docs/internals/scripts.md. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/acl/check.h"

struct kw_script_facts;

/*
 * Appends the preamble, as one line, for the script with these facts. `body` is the text that will follow it. The
 * checks depend on the user's permissions, the known commands and, if the user has database rules, the selected
 * `database`.
 */
void kw_acl_preamble_append(const struct kw_user *user, unsigned database, const struct kw_script_facts *facts,
                            struct kw_arg body, struct kw_str *out);

/* Returns true if an error reply, or a prefix of it, is a denial from the preamble. */
bool kw_acl_preamble_is_error(const char *error, size_t len);

/*
 * Strips the "(denied: ...)" annotation from such an error, leaving Redis's message. Returns the reason and appends the
 * command, key or channel to `object`. Leaves other errors unchanged and returns KW_DENIED_NOTHING.
 */
enum kw_denial kw_acl_preamble_take_denial(char *error, size_t *len, struct kw_str *object);
