/*
 * A cache of how far consumer groups have read. The module API cannot tell, and XINFO GROUPS would cost a command for
 * each idle stream. A cached position may be behind the group's, but is never ahead of it.
 */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* What the node knows about one consumer of one stream. Callers fill it in. */
struct kw_group_position {
    bool is_known; /* the group exists, and has delivered all entries up to `delivered` */
    rm_stream_id delivered;
    uint64_t refreshed_us; /* when a proxy was last told to read the stream as this consumer */
};

/*
 * Finds or adds an entry. Returns NULL if the cache is full. Any command or key lookup can expire the stream, which
 * frees the entry.
 */
struct kw_group_position *kw_group_positions_get(struct kw_arena *arena, struct kw_text key, struct kw_text group,
                                                 struct kw_text consumer);
/* Drops unused entries, or all of them if keys may have been replaced without a keyspace event. */
void kw_group_positions_expire(bool all);
