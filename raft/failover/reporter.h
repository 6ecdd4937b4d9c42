/*
 * Tells the leader which Redis nodes look down from here. A follower keeps a connection to the leader's API for it, and
 * sends a vote whenever one changes, and twice a second. On the leader itself it does nothing. Thread of the loop.
 */
#ifndef KW_RAFT_FAILOVER_REPORTER_H
#define KW_RAFT_FAILOVER_REPORTER_H

#include <uv.h>

#include "base/str.h"
#include "cluster/topology/control_link.h"

struct kw_reporter;
struct kw_raft_node;

/* `replica` and `secret` are borrowed until the reporter is closed. */
struct kw_reporter *kw_reporter_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret);
/* Connects to the present leader, if that is another node. To be called when the leader has changed. */
void kw_reporter_follow(struct kw_reporter *reporter);
/* Sends the vote (votes.h). It is lost where no leader can be reached. */
void kw_reporter_send(struct kw_reporter *reporter, const struct kw_str *vote);
/* Tells the leader what impairs this node's access to the Redis nodes. Call it before each vote while that lasts. */
void kw_reporter_send_problem(struct kw_reporter *reporter, unsigned inaccessible, const char *text);
/* Sends the leader any other command. Returns as kw_control_link_command does. */
int kw_reporter_ask(struct kw_reporter *reporter, kw_control_link_reply_fn *fn, void *ctx, int argc, const char **argv);
/* Commands in flight get a NULL reply before this returns. */
void kw_reporter_free(struct kw_reporter *reporter);

#endif
