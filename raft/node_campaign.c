/*
 * Starts an election when the crash hint (crash_hint.c) reports that the leader exited, without waiting for the
 * election timeout. The election begins with a pre-vote, which a peer grants only if it has lost the leader too. A
 * broken connection therefore cannot depose a healthy leader. To avoid split votes, nodes campaign in ID order, and
 * only while there is no new leader. Hints are rate-limited per leader, because a node that campaigns reports no
 * leader.
 */
#include "base/clock.h"
#include "base/log.h"
#include "raft/crash_hint.h"
#include "raft/node_internal.h"

enum {
    STAGGER_MS = 40, /* between the elections of consecutive nodes */
    YIELD_MS = 80,   /* extra time for a candidate that this node voted for */
    RETRY_MS = 10,   /* while the log is being written, or the peers have not noticed the exit */
    TRIES_MAX = 20,
    SAME_LEADER_MS = 2000,
    SLOW_DISK_MAX_MS = 150,
};

static uint64_t known_leader(const struct raft *raft) {
    return raft->state == RAFT_FOLLOWER ? raft->follower_state.current_leader.id : 0;
}

bool kw_raft_node_campaign_is_leader_down(void *ctx) {
    const struct kw_raft_node *node = ctx;
    uint64_t leader = known_leader(&node->raft);
    return leader != 0 && leader == node->hint.leader && kw_crash_hint_peer_level(node->transport, leader) == 0;
}

/* Defers the action until after the next poll, so that pending messages from peers are processed first. */
static void on_hint_timer(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    node->hint.due = true;
}

static void schedule(struct kw_raft_node *node, uint64_t delay_ms) {
    uv_timer_start(&node->hint.timer, on_hint_timer, delay_ms, 0);
}

/* Returns extra time for the three disk writes of an election: the candidate's term and vote, and a voter's vote. */
static uint64_t slow_disk_ms(const struct kw_raft_node *node) {
    uint64_t slow_ms = (uint64_t)node->appends.average_us * 3 / 1000;
    return slow_ms < SLOW_DISK_MAX_MS ? slow_ms : SLOW_DISK_MAX_MS;
}

static void maybe_start_election(struct kw_raft_node *node) {
    struct kw_raft_node_hint *hint = &node->hint;
    struct raft *raft = &node->raft;
    if (node->closing || node->failed || hint->leader == 0) return;
    if (known_leader(raft) != hint->leader && !kw_raft_guard_in_pre_vote(raft)) return;
    if (raft->current_term > hint->term && raft->voted_for != 0 && !hint->yielded) {
        hint->yielded = true;
        schedule(node, YIELD_MS + slow_disk_ms(node));
        return;
    }
    if (hint->tries == 0) {
        kw_log(KW_LOG_NOTICE, "raft: Leader %llu is down. Node %llu is starting an election.",
               (unsigned long long)hint->leader, (unsigned long long)node->options.id);
        hint->elections++;
    }
    if (++hint->tries < TRIES_MAX) schedule(node, RETRY_MS);
    kw_raft_guard_campaign(node->guard);
}

void kw_raft_node_campaign_poll(struct kw_raft_node *node) {
    if (!node->hint.due) return;
    node->hint.due = false;
    maybe_start_election(node);
}

/* Returns the number of voters that campaign before this node. */
static unsigned rank_of(const struct kw_raft_node *node, uint64_t old_leader) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned rank = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *server = &conf->servers[i];
        if (server->role == RAFT_VOTER && server->id != old_leader && server->id < node->options.id) rank++;
    }
    return rank;
}

void kw_raft_node_campaign_on_peer(struct kw_raft_node *node, uint64_t id) {
    struct kw_raft_node_hint *hint = &node->hint;
    if (node->closing || node->failed || id == 0 || known_leader(&node->raft) != id) return;
    uint64_t now = kw_clock_ms();
    if (hint->leader == id && now - hint->start_ms < SAME_LEADER_MS) return;
    hint->start_ms = now;
    hint->leader = id;
    hint->term = node->raft.current_term;
    hint->tries = 0;
    hint->yielded = false;
    unsigned rank = rank_of(node, id);
    if (rank == 0) {
        maybe_start_election(node);
    } else {
        schedule(node, rank * (STAGGER_MS + slow_disk_ms(node)));
    }
}
