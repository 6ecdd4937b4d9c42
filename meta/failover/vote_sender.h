/*
 * Reports to the leader which Redis nodes appear down. A follower keeps a connection to the leader's API and sends its
 * vote periodically and on each change. Does nothing on the leader. Loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "cluster/nodes/control_link.h"

struct kw_reporter;
struct kw_raft_node;

/* `raft_node` and `secret` are borrowed until kw_reporter_free(). */
struct kw_reporter *kw_reporter_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret);
/* Connects to the current leader, unless that is this node. Call it after a leader change. */
void kw_reporter_follow(struct kw_reporter *reporter);
/*
 * Sends the vote (votes.h), and what impairs this node's access to the Redis nodes, or "". It is dropped if the leader
 * is unreachable.
 */
void kw_reporter_send(struct kw_reporter *reporter, const struct kw_str *vote, unsigned inaccessible,
                      const char *problem);
/* Commands in flight get a NULL reply before this returns. */
void kw_reporter_free(struct kw_reporter *reporter);
