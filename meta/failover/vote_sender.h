/*
 * Reports to the leader which Redis nodes appear down. A follower keeps a connection to the leader's API and sends its
 * vote periodically and on each change. Does nothing on the leader. Loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "cluster/nodes/control_link.h"

struct kw_vote_sender;
struct kw_raft_node;

/* `raft_node` and `secret` are borrowed until kw_vote_sender_free(). */
struct kw_vote_sender *kw_vote_sender_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret);
/* Connects to the current leader, unless that is this node. Call it after a leader change. */
void kw_vote_sender_follow(struct kw_vote_sender *sender);
/*
 * Sends the vote (votes.h), and what impairs this node's access to the Redis nodes, or "". It is dropped if the leader
 * is unreachable.
 */
void kw_vote_sender_send(struct kw_vote_sender *sender, const struct kw_str *vote, unsigned inaccessible,
                         const char *problem);
/* Commands in flight get a NULL reply before this returns. */
void kw_vote_sender_free(struct kw_vote_sender *sender);
