/* Loads the bundled function library (lua/library/library.h) into a cluster. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/base.h"

/*
 * Loads or replaces the library on every shard, through a proxy. On failure, returns false and sets `error`. Some
 * shards may then have the new version, and retrying is safe.
 */
bool kw_cli_library_load(redisContext *proxy, char *error, size_t error_size);
