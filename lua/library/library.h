/*
 * The bundled library of Redis functions (lua/library/): leaderboards, limiters, jobs, stock, guards.
 * docs/develop/functions.md has them. Its text is kw_lua_library.
 */
#ifndef KW_LUA_LIBRARY_LIBRARY_H
#define KW_LUA_LIBRARY_LIBRARY_H

#include <stdbool.h>

#include "base/arg.h"

#define KW_LIBRARY_NAME "keyway"

/* Libraries in which proxies keep state on the shards. See proxy/acl/mark.h and proxy/keyspace/fingerprint.h. */
#define KW_USERS_LIBRARY "keyway_users"
#define KW_NAMES_LIBRARY "keyway_names"

/* Whether the library has a function of this name, in any case, as nodes find it. Any thread. */
bool kw_library_has(const struct kw_arg *name);

#endif
