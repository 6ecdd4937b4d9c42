/* See visibility.h. What can fail: the other node does not take over. Then this one leads on, and tries again later. */
#include "raft/failover/visibility.h"

#include "base/base.h"
#include "base/log.h"
#include "raft/store/node.h"

enum {
    SURE_MS = 2000,  /* a vote may be older than what the leader sees */
    PAUSE_MS = 10000 /* between two attempts */
};

static void on_moved(void *ctx KW_UNUSED, int code KW_UNUSED, const struct kw_meta_result *result KW_UNUSED) {
}

void kw_sight_compare(struct kw_sight *sight, struct kw_raft_node *raft_node, const struct kw_votes *votes,
                      unsigned down, uint64_t now_ms) {
    unsigned fewer;
    uint64_t other = kw_votes_best(votes, now_ms, &fewer);
    if (!other || fewer >= down) {
        sight->since_ms = 0;
        return;
    }
    if (!sight->since_ms) sight->since_ms = now_ms;
    if (now_ms - sight->since_ms < SURE_MS || (sight->moved_ms && now_ms - sight->moved_ms < PAUSE_MS)) return;
    sight->moved_ms = now_ms;
    kw_log(KW_LOG_WARNING,
           "failover: Transferring leadership because of unreachable Redis nodes: %u from this node, but %u from "
           "metadata node %llu. Check the network between this host and the Redis nodes.",
           down, fewer, (unsigned long long)other);
    (void)kw_raft_node_transfer(raft_node, other, on_moved, NULL);
}
