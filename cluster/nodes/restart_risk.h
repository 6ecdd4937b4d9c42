/*
 * Finds the settings with which a Redis node would lose data at its next start, even after a clean shutdown. It sees
 * only the running node, and not a change that exists only in a file. No I/O; thread-safe.
 */
#pragma once

#include <hiredis/hiredis.h>

/*
 * Returns the cause and the fix as static sentences, or NULL if there is none. `info` has the INFO sections server,
 * persistence and keyway. `default_user` is the reply to ACL GETUSER default. If that is NULL or an error, the user is
 * not checked, which the caller must report.
 */
const char *kw_restart_risk(const char *info, const redisReply *default_user);
