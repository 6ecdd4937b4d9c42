/*
 * The metadata nodes' votes on the health of the Redis nodes. A node is down only if a majority of the voters agree,
 * because a single observer may itself be partitioned. Only the leader collects votes. No I/O.
 */
#pragma once

#include "base/str.h"
#include "cluster/nodes/node_info.h"
#include "meta/state/map.h"
#include "raft/address.h"

struct kw_vote {
    uint64_t voter;        /* metadata node ID; 0 if the entry is unused */
    uint64_t at_ms;        /* monotonic arrival time */
    struct kw_str text;    /* owned; see kw_votes_append_node() */
    struct kw_str problem; /* owned; what impairs the voter's access to the Redis nodes; empty if nothing does */
    unsigned inaccessible; /* the number of Redis nodes that are up, but reject the voter or deny it commands */
};

struct kw_votes {
    struct kw_vote list[KW_RAFT_PEERS_MAX];
};

/* Adds a node that is down to the text of a vote: "gone ID ", "busy ID " or "silent ID ". */
void kw_votes_append_node(struct kw_str *text, const char *id, enum kw_health health, bool busy);

/* Replaces a metadata node's previous vote. Returns the new one, which has no access problem yet. */
struct kw_vote *kw_votes_record(struct kw_votes *votes, uint64_t voter, const char *text, size_t len, uint64_t now_ms);
/* Returns the voter's last vote, borrowed until the next change, or NULL. */
const struct kw_vote *kw_votes_find(const struct kw_votes *votes, uint64_t voter);
void kw_votes_clear(struct kw_votes *votes);

/* The number of voters that report a Redis node as down, and how many of them saw its process exit or find it busy. */
struct kw_vote_count {
    unsigned down, gone, busy;
};
void kw_votes_tally(struct kw_vote_count *count, enum kw_health health, bool busy);

/* Adds a voter's reports to the counts of the map's nodes. Ignores a vote that is older than one second. */
void kw_votes_count(const struct kw_votes *votes, uint64_t voter, const struct kw_map *map,
                    struct kw_vote_count *counts, uint64_t now_ms);

/* Returns the number of nodes that are down or inaccessible for a voter, or -1 if it has no recent vote. */
int kw_votes_unreachable(const struct kw_votes *votes, uint64_t voter, uint64_t now_ms);
/* Returns the recent voter with the fewest down or inaccessible nodes, or 0. Sets `down` to that number. */
uint64_t kw_votes_best(const struct kw_votes *votes, uint64_t now_ms, unsigned *down);

/* Returns the majority's verdict if the node is down. Otherwise returns UP if `local` is UP, or else UNKNOWN. */
enum kw_health kw_votes_verdict(const struct kw_vote_count *count, unsigned voters, enum kw_health local);
/* Returns true if the node is down only by the votes of those that find it busy. */
bool kw_votes_find_busy(const struct kw_vote_count *count, unsigned voters);
