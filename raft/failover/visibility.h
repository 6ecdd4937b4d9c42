/*
 * Whether the leader sees enough. It can promote only a replica that it reaches itself. Where another metadata node
 * reaches more of the Redis nodes for a while, that one should lead.
 */
#ifndef KW_RAFT_FAILOVER_VISIBILITY_H
#define KW_RAFT_FAILOVER_VISIBILITY_H

#include <stdint.h>

#include "raft/failover/votes.h"

struct kw_raft_node;

/* All 0 for a new leader. */
struct kw_sight {
    uint64_t since_ms; /* when another saw more, without a break; 0: none does */
    uint64_t moved_ms; /* when the leadership was given to another last */
};

/* `down`: how many Redis nodes the leader itself does not reach. Gives the leadership away where that is better. */
void kw_sight_compare(struct kw_sight *sight, struct kw_raft_node *raft_node, const struct kw_votes *votes,
                      unsigned down, uint64_t now_ms);

#endif
