/*
 * Starts an election when the crash hint (hint.c) reports that the leader exited, without waiting for the election
 * timeout. The node injects a TimeoutNow message into its own libraft, as in a leadership transfer, so peers vote even
 * if they recently heard from a leader. To avoid split votes, nodes campaign in ID order, and only while there is no
 * new leader. A broken connection to a healthy leader costs an election, so hints are rate-limited per leader.
 */
#include "base/clock.h"
#include "base/log.h"
#include "raft/store/node_internal.h"

enum {
    STAGGER_MS = 40, /* between the elections of consecutive nodes */
    YIELD_MS = 80,   /* extra time for a candidate that this node voted for */
    RETRY_MS = 10,   /* while the log is being written */
    TRIES_MAX = 20,
    SAME_LEADER_MS = 2000,
    SLOW_DISK_MAX_MS = 150,
};

static raft_term last_term(const struct raft *raft) {
    const struct raft_trail *trail = &raft->trail;
    if (trail->front == trail->back) return trail->snapshot.term;
    unsigned last = (trail->back + trail->size - 1) % trail->size;
    return trail->records[last].term;
}

static uint64_t known_leader(const struct raft *raft) {
    return raft->state == RAFT_FOLLOWER ? raft->follower_state.current_leader.id : 0;
}

static void start_election(struct kw_raft_node *node) {
    struct raft *raft = &node->raft;
    struct raft_message message = {
        .type = RAFT_TIMEOUT_NOW,
        .server_id = node->hint.leader,
        .server_address = raft->follower_state.current_leader.address,
    };
    message.timeout_now.term = raft->current_term;
    message.timeout_now.last_log_index = raft_last_index(raft);
    message.timeout_now.last_log_term = last_term(raft);
    kw_log(KW_LOG_NOTICE, "raft: Leader %llu is down. Node %llu is starting an election.",
           (unsigned long long)node->hint.leader, (unsigned long long)node->options.id);
    node->hint.leader = 0;
    node->hint.elections++;
    kw_guard_inject(node->guard, &message);
}

/* Defers the action until after the next poll, so that pending messages from peers are processed first. */
static void on_timer(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    node->hint.due = true;
}

static void schedule(struct kw_raft_node *node, uint64_t delay_ms) {
    uv_timer_start(&node->hint.timer, on_timer, delay_ms, 0);
}

/* Returns extra time for the three disk writes of an election: the candidate's term and vote, and a voter's vote. */
static uint64_t slow_disk_ms(const struct kw_raft_node *node) {
    uint64_t slow_ms = (uint64_t)node->appends.average_us * 3 / 1000;
    return slow_ms < SLOW_DISK_MAX_MS ? slow_ms : SLOW_DISK_MAX_MS;
}

static void maybe_start_election(struct kw_raft_node *node) {
    struct kw_raft_node_hint *hint = &node->hint;
    struct raft *raft = &node->raft;
    if (node->closing || node->failed || hint->leader == 0 || known_leader(raft) != hint->leader) return;
    if (raft->current_term > hint->term && raft->voted_for != 0 && !hint->yielded) {
        hint->yielded = true;
        schedule(node, YIELD_MS + slow_disk_ms(node));
        return;
    }
    if (raft->last_stored < raft_last_index(raft) || raft->snapshot.installing) {
        if (++hint->tries < TRIES_MAX) schedule(node, RETRY_MS);
        return;
    }
    start_election(node);
}

void kw_raft_node_hint_poll(struct kw_raft_node *node) {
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

void kw_raft_node_hint_peer(struct kw_raft_node *node, uint64_t id) {
    struct kw_raft_node_hint *hint = &node->hint;
    if (node->closing || node->failed || id == 0 || known_leader(&node->raft) != id) return;
    uint64_t now = kw_clock_ms();
    if (hint->last == id && now - hint->last_ms < SAME_LEADER_MS) return;
    hint->last = id;
    hint->last_ms = now;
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
