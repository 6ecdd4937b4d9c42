/*
 * Acts on the crash hint (hint.c): when the connection to the leader's process ends, there is no need to wait for the
 * election timeout. The node gives its own libraft a TIMEOUT_NOW message, as a leader sends to transfer its leadership.
 * That starts an election at once, in which others vote although they have just heard from a leader. Nodes stand one
 * after another, in the order of their ids, so that votes are not split, and only while there is no new leader. If only
 * the connection broke, and not the leader, this costs an election; so it happens at most once in a while for each
 * leader.
 */
#include "base/clock.h"
#include "base/log.h"
#include "raft/store/node_internal.h"

enum {
    STAGGER_MS = 40, /* from one node's election to the next one's */
    YIELD_MS = 80,   /* longer, for the one that has our vote */
    RETRY_MS = 10,   /* while our log is being written */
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

static void stand(struct kw_raft_node *node) {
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
    node->hint.followed++;
    kw_guard_inject(node->guard, &message);
}

/* What has come from the others while we were busy counts first: the rest is done after the next poll. */
static void on_time(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    node->hint.due = true;
}

static void again(struct kw_raft_node *node, uint64_t delay_ms) {
    uv_timer_start(&node->hint.timer, on_time, delay_ms, 0);
}

/* A candidate writes its term and its vote before it asks, a voter its vote before it answers: three more writes. */
static uint64_t slow_disk_ms(const struct kw_raft_node *node) {
    uint64_t slow_ms = (uint64_t)node->appends.average_us * 3 / 1000;
    return slow_ms < SLOW_DISK_MAX_MS ? slow_ms : SLOW_DISK_MAX_MS;
}

static void follow(struct kw_raft_node *node) {
    struct kw_raft_node_hint *hint = &node->hint;
    struct raft *raft = &node->raft;
    if (node->closing || node->failed || hint->leader == 0 || known_leader(raft) != hint->leader) return;
    if (raft->current_term > hint->term && raft->voted_for != 0 && !hint->yielded) {
        hint->yielded = true;
        again(node, YIELD_MS + slow_disk_ms(node));
        return;
    }
    if (raft->last_stored < raft_last_index(raft) || raft->snapshot.installing) {
        if (++hint->tries < TRIES_MAX) again(node, RETRY_MS);
        return;
    }
    stand(node);
}

void kw_raft_node_hint_poll(struct kw_raft_node *node) {
    if (!node->hint.due) return;
    node->hint.due = false;
    follow(node);
}

/* How many other voters stand before us. */
static unsigned rank_of(const struct kw_raft_node *node, uint64_t gone) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned rank = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *server = &conf->servers[i];
        if (server->role == RAFT_VOTER && server->id != gone && server->id < node->options.id) rank++;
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
        follow(node);
    } else {
        again(node, rank * (STAGGER_MS + slow_disk_ms(node)));
    }
}
