/*
 * Failure detection. Each follower sends its view of the Redis nodes to the leader as a vote (votes.h), and the leader
 * derives each node's health from the majority. A leader with a poor view, or on a drained host, transfers the
 * leadership.
 */

#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/state/drained_hosts.h"

enum {
    VOTE_LAG_MS = 3000,        /* until every metadata node has noticed that a node responds again */
    BETTER_PEER_MS = 2000,     /* a vote may be older than the leader's own probes */
    TRANSFER_PAUSE_MS = 10000, /* between attempts to transfer the leadership */
};

/*
 * Tallies the votes for each Redis node and sets `voters` to the number of voting members. The caller frees the result.
 */
static struct kw_vote_count *count_votes(const struct kw_failover *failover, uint64_t now, unsigned *voters) {
    const struct kw_map *map = failover->map;
    struct kw_vote_count *counts = kw_calloc(map->node_count + 1, sizeof(*counts));
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(failover->options.raft_node, &stats);
    *voters = 0;
    for (unsigned i = 0; i < stats.member_count; i++) {
        if (!stats.members[i].voter) continue;
        (*voters)++;
        if (stats.members[i].peer.id != stats.id) {
            kw_votes_count(&failover->votes, stats.members[i].peer.id, map, counts, now);
            continue;
        }
        for (unsigned n = 0; n < map->node_count; n++) {
            const struct kw_probe *probe = kw_failover_node_probe_at(failover, n);
            if (probe) kw_votes_tally(&counts[n], probe->health, probe->busy);
        }
    }
    return counts;
}

/*
 * A primary that migrates a large key is expected to be unresponsive for a while. The excuse outlasts the migration
 * briefly, because the votes lag.
 */
static void excuse_migration(struct kw_failover *failover, unsigned index, uint64_t now) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (node_state->health != KW_HEALTH_UNRESPONSIVE) return;
    uint64_t until_ms = node_state->health_ms + kw_handover_block_ms(kw_failover_state(failover), (int)index);
    if (until_ms > now) node_state->excused_ms = MIN(until_ms, now + VOTE_LAG_MS);
}

static void log_busy(const struct kw_failover *failover, unsigned index) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "failover: Primary %s is busy. Its host responds, so its requests wait, and it is replaced only "
                   "after 'busy-timeout' (%lld ms). Check its SLOWLOG, and the CPU, memory and disk of its host.",
                   kw_failover_node_name(&failover->map->nodes[index]), failover->options.settings->busy_timeout_ms);
}

static enum kw_health find_health(const struct kw_failover *failover, unsigned index, const struct kw_vote_count *count,
                                  unsigned voters) {
    /* A primary can restart before any vote shows its exit. It responds, but the process that had its data is gone. */
    if (kw_failover_node_has_restarted(failover, index)) return KW_HEALTH_GONE;

    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    return kw_votes_verdict(count, voters, probe ? probe->health : KW_HEALTH_UNKNOWN);
}

/* An unresponsive node is either busy, if its host still responds, or unreachable. */
static void update_busy(struct kw_failover *failover, unsigned index, const struct kw_vote_count *count,
                        unsigned voters) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    bool was_known_busy = node_state->is_known_busy;
    node_state->busy = false;
    node_state->is_known_busy = false;
    if (node_state->health != KW_HEALTH_UNRESPONSIVE) return;
    if (!kw_votes_find_busy(count, voters)) {
        node_state->was_unreachable = true;
        return;
    }

    node_state->busy = true;
    node_state->was_busy = true;
    node_state->is_known_busy = count->busy * 2 > voters;

    bool is_news = node_state->is_known_busy && !was_known_busy;
    if (is_news && failover->map->nodes[index].primary) log_busy(failover, index);
}

static void set_health(struct kw_failover *failover, unsigned index, enum kw_health health, uint64_t now) {
    static const char *const names[] = {
        [KW_HEALTH_UNKNOWN] = "in an unknown state",
        [KW_HEALTH_UP] = "up",
        [KW_HEALTH_UNRESPONSIVE] = "unresponsive",
        [KW_HEALTH_GONE] = "down",
    };
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (health == node_state->health) return;

    node_state->health = health;
    node_state->health_ms = now;
    node_state->was_busy = false;
    kw_log(KW_LOG_VERBOSE, "failover: Node %s is %s.", kw_failover_node_name(&failover->map->nodes[index]),
           names[health]);
}

void kw_failover_health_update(struct kw_failover *failover, uint64_t now) {
    unsigned voters;
    struct kw_vote_count *counts = count_votes(failover, now, &voters);
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        set_health(failover, i, find_health(failover, i, &counts[i], voters), now);
        update_busy(failover, i, &counts[i], voters);
        excuse_migration(failover, i, now);
    }
    kw_free(counts);
}

void kw_failover_health_send_vote(struct kw_failover *failover) {
    struct kw_str problem = {0}, text = {0};
    unsigned inaccessible = kw_failover_access_describe(failover, &problem);
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        if (probe) kw_votes_append_node(&text, probe->id, probe->health, probe->busy);
    }
    kw_vote_sender_send(failover->vote_sender, &text, inaccessible, problem.len ? problem.data : "");
    kw_str_deinit(&problem);
    kw_str_deinit(&text);
}

bool kw_failover_health_hears_from(const struct kw_failover *failover, uint64_t voter) {
    return failover && kw_votes_unreachable(&failover->votes, voter, kw_clock_ms()) >= 0;
}

/* Returns false if the last attempt was too recent. The service accepts no writes during a transfer. */
static bool transfer_leadership(struct kw_failover *failover, uint64_t to, uint64_t now) {
    if (failover->transfer_ms && now - failover->transfer_ms < TRANSFER_PAUSE_MS) return false;
    failover->transfer_ms = now;
    (void)kw_raft_node_members_transfer_leadership(failover->options.raft_node, to, NULL, NULL);
    return true;
}

/* A node that reaches fewer Redis nodes than this one would pass the leadership back. */
static bool may_lead(const struct kw_failover *failover, const struct kw_raft_node_member *member, unsigned down,
                     uint64_t now) {
    if (!member->voter) return false;
    if (kw_drained_hosts_cause(kw_failover_state(failover), member->peer.address.host)) return false;

    int unreachable = kw_votes_unreachable(&failover->votes, member->peer.id, now);
    if (unreachable < 0) return false; /* it has not voted recently */
    return (unsigned)unreachable <= down;
}

/*
 * A node on a drained host still stands for election, because it may be the only one that can win. It then passes the
 * leadership on. `down` is the number of Redis nodes that it cannot use.
 */
static void leave_drained_host(struct kw_failover *failover, unsigned down, uint64_t now) {
    const struct kw_meta_state *state = kw_failover_state(failover);
    bool would_delay_failover = failover->op_version && !failover->alarm.len;
    if (would_delay_failover) return;
    if (kw_drained_hosts_record(state).len == 0) return;

    struct kw_raft_node_stats stats;
    kw_raft_node_stats(failover->options.raft_node, &stats);
    if (!kw_drained_hosts_cause(state, stats.leader.host)) return;

    const struct kw_raft_node_member *best = NULL;
    for (unsigned i = 0; i < stats.member_count; i++) {
        const struct kw_raft_node_member *member = &stats.members[i];
        if (!may_lead(failover, member, down, now)) continue;
        if (!best || member->match_index > best->match_index) best = member;
    }
    if (!best) return;

    bool started = transfer_leadership(failover, best->peer.id, now);
    if (!started) return;
    kw_log(KW_LOG_NOTICE, "failover: Transferring leadership to metadata node %llu, because this host is drained.",
           (unsigned long long)best->peer.id);
}

/* Returns the number of Redis nodes that are down for this metadata node, reject it, or deny it commands. */
static unsigned count_unusable(const struct kw_failover *failover) {
    struct kw_str problem = {0};
    unsigned count = kw_failover_access_describe(failover, &problem);
    kw_str_deinit(&problem);

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (kw_failover_access_is_down(failover, failover->map->nodes[i].id)) count++;
    }
    return count;
}

/*
 * The leader can promote only a replica that it reaches. If another metadata node reaches more Redis nodes for a while,
 * that one should lead. If the transfer fails, it is retried later.
 */
void kw_failover_health_check_reachability(struct kw_failover *failover) {
    unsigned down = count_unusable(failover);
    uint64_t now = kw_clock_ms();
    unsigned peer_down;
    uint64_t peer = kw_votes_best(&failover->votes, now, &peer_down);

    bool has_better_peer = peer && peer_down < down;
    if (!has_better_peer) {
        failover->better_peer_ms = 0;
        leave_drained_host(failover, down, now);
        return;
    }
    if (!failover->better_peer_ms) failover->better_peer_ms = now;
    if (now - failover->better_peer_ms < BETTER_PEER_MS) return;

    bool started = transfer_leadership(failover, peer, now);
    if (!started) return;
    kw_log(KW_LOG_WARNING,
           "failover: Transferring leadership because of unreachable Redis nodes: %u from this node, but %u from "
           "metadata node %llu. Check the network between this host and the Redis nodes.",
           down, peer_down, (unsigned long long)peer);
}

void kw_failover_health_record_vote(struct kw_failover *failover, uint64_t voter, struct kw_arg text,
                                    unsigned inaccessible, struct kw_arg problem) {
    if (!failover) return;
    struct kw_vote *vote = kw_votes_record(&failover->votes, voter, text.data, text.len, kw_clock_ms());
    vote->inaccessible = inaccessible;
    kw_str_append(&vote->problem, problem.data, problem.len);
    kw_task_schedule(&failover->task, 0);
}
