/* Parses replies to INFO. Main thread. */
#pragma once

#include "base/base.h"

/* A shard as a proxy lists it in INFO keyway. */
struct kw_cli_info_shard {
    char primary[288], state[16];
    unsigned id, slots, replicas;
};

/* Reads the next shard, and advances *info past it. Returns false if there is none. */
bool kw_cli_info_next_shard(const char **info, struct kw_cli_info_shard *shard);

/* Returns the bit mask of the databases below 16 that have keys, from the reply to INFO keyspace. */
unsigned kw_cli_info_databases(const char *info);
