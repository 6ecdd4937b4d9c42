/*
 * The bundled Redis function library (lua/library/): leaderboards, rate limiters, job queues, stock and guards. Its
 * source is kw_lua_library. See docs/develop/functions.md.
 */
#pragma once

#include "base/arg.h"
#include "lua/scripts/embedded.h"

#define KW_LIBRARY_NAME "keyway"

/*
 * Libraries in which Keyway keeps state on the shards. See proxy/acl/marker.h, proxy/keyspace/fingerprint.h,
 * module/families/families.c and cluster/restore.h.
 */
#define KW_USERS_LIBRARY    "keyway_users"
#define KW_NAMES_LIBRARY    "keyway_names"
#define KW_FAMILIES_LIBRARY "keyway_families"
#define KW_RESTORE_LIBRARY  "keyway_restore"

/* Returns true for the name of a runner (KW_RUNNER_PREFIX), or of one of its functions, in any case. Thread-safe. */
bool kw_library_is_runner(struct kw_arg name);

/* Returns true for the names of all those libraries. Thread-safe. */
bool kw_library_is_internal(const char *name);
