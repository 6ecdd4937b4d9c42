/* Gives the bundled library of functions (lua/library/library.h) to a cluster. Main thread. */
#ifndef KW_CLI_MANAGE_LIBRARY_H
#define KW_CLI_MANAGE_LIBRARY_H

#include <hiredis/hiredis.h>
#include <stdbool.h>

/*
 * Loads it through a proxy at every shard, in place of the one that is there. False: `error` says why, and some shards
 * may have it; to load it again does no harm.
 */
bool kw_cli_library_load(redisContext *proxy, char *error, size_t error_size);

#endif
