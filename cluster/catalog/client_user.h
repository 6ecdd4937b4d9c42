/*
 * The restricted user: the ACL user that client traffic runs as on the nodes. It has every permission except node
 * administration, so scripts cannot run commands that Keyway rejects. Thread-safe.
 */
#pragma once

#include "base/str.h"
#include "cluster/catalog/command.h"

/* Returns true if the restricted user may run the command. Other supported commands use an admin connection. */
bool kw_client_user_allows(const struct kw_command *cmd);

/* Appends, in RESP, the ACL SETUSER command that creates or resets the user. An empty password means nopass. */
void kw_client_user_append_setuser(struct kw_str *out, const char *name, const char *password);

/*
 * Returns this process's secret, a static string of 32 characters. The module rejects its own commands in the
 * restricted user's scripts, except for a step whose request ends with the secret (module/server/script_access.c).
 * Never show it to a client.
 */
const char *kw_client_user_secret(void);
