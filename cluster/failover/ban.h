/*
 * Decides whether the nodes must forget a former primary, so that they ignore its claims to slots. No I/O.
 *
 * A stale claim to exactly a shard's slots only demotes the new primary, which keeps its keys. A migration therefore
 * opens no window while either shard has a former primary. But a window that is already open must finish:
 *
 *   1. Primary A freezes while it migrates slot 7 to T. Replica B replaces it, and finishes the window.
 *   2. A resumes with the highest epoch, and its claim leaves before the fence stops it.
 *   3. T loses slot 7 but keeps its other slots, so it deletes the keys of slot 7. So does B with all of its own.
 *
 * The servers ignore a sender that is not in their node table. The leader therefore has them forget A before the window
 * closes, and introduces A again once it has become a replica (meta/failover/membership.c).
 */
#pragma once

#include "cluster/nodes/node_info.h"

enum {
    KW_BAN_PATIENCE_MS = 5000, /* a former primary that responds gets this long to become a replica */
    KW_BAN_GOSSIP_MS = 62000,  /* the servers' own ban after CLUSTER FORGET, and the rounding of its end */
};

/* A former primary of a shard that has an open window. */
struct kw_ban_input {
    enum kw_health health;
    const struct kw_node_info *info; /* of its current process, or NULL */
    uint64_t responding_ms;          /* how long it has been responding since it was replaced */
    bool is_gossiped;                /* see kw_ban_is_gossiped() */
};

enum kw_ban_verdict {
    KW_BAN_NEEDLESS, /* the window may close */
    KW_BAN_UNDECIDED,
    KW_BAN_DUE,
};

enum kw_ban_verdict kw_ban_decide(const struct kw_ban_input *input);

/*
 * Returns true if this server passes CLUSTER FORGET on to the other nodes, as those since Redis 7.2 do. For the next
 * minute, they then forget the node again whenever it is introduced.
 */
bool kw_ban_is_gossiped(const struct kw_node_info *info);
