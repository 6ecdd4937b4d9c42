/*
 * What the metadata nodes say about the health of the Redis nodes. A node counts as down when a majority of the voters
 * says so: one observer alone may be the one that is cut off. Only the leader has votes. Pure.
 */
#ifndef KW_RAFT_FAILOVER_VOTES_H
#define KW_RAFT_FAILOVER_VOTES_H

#include <stddef.h>
#include <stdint.h>

#include "base/str.h"
#include "cluster/topology/node_info.h"
#include "raft/state/map.h"
#include "raft/store/address.h"

struct kw_vote {
    uint64_t voter;        /* id of the metadata node; 0: this place is free */
    uint64_t at_ms;        /* monotonic: when it came */
    struct kw_str text;    /* own; see kw_vote_add */
    struct kw_str problem; /* owned; what impairs the voter's access to the Redis nodes; empty if nothing does */
    unsigned inaccessible; /* the number of Redis nodes that are up, but reject the voter or deny it commands */
    bool problem_renewed;  /* since the previous vote */
};

struct kw_votes {
    struct kw_vote list[KW_META_PEERS_MAX];
};

/* Adds a node that is down to the text of a vote: "gone ID " or "silent ID ". */
void kw_vote_add(struct kw_str *text, const char *id, enum kw_health health);

/* Takes the vote of a metadata node in place of its last one. */
void kw_votes_take(struct kw_votes *votes, uint64_t voter, const char *text, size_t len, uint64_t now_ms);
/* Records a voter's access problem. A voter repeats it before each vote, so a vote without one clears it. */
void kw_votes_take_problem(struct kw_votes *votes, uint64_t voter, unsigned inaccessible, const char *text, size_t len);
/* Returns the voter's last vote, borrowed until the next change, or NULL. */
const struct kw_vote *kw_votes_find(const struct kw_votes *votes, uint64_t voter);
void kw_votes_clear(struct kw_votes *votes);

/* How many metadata nodes say that a Redis node is down, and how many of those that its process has ended. */
struct kw_vote_count {
    unsigned down, gone;
};
void kw_vote_count(struct kw_vote_count *count, enum kw_health health);

/* Adds what that voter said of each node of the map to its count. A vote that is older than a second does not count. */
void kw_votes_count(const struct kw_votes *votes, uint64_t voter, const struct kw_map *map,
                    struct kw_vote_count *counts, uint64_t now_ms);

/* Who says of the fewest nodes that they are down or inaccessible, and of how many. 0: nobody has voted lately. */
uint64_t kw_votes_best(const struct kw_votes *votes, uint64_t now_ms, unsigned *down);

/* The health by the majority. Where that does not say that the node is down, UP if this one can reach it (`own`), else
 * UNKNOWN. */
enum kw_health kw_votes_judge(const struct kw_vote_count *count, unsigned voters, enum kw_health own);

#endif
