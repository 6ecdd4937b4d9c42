/*
 * Linearizable reads with ReadIndex (Ongaro's Raft thesis, section 6.4). A leader that has committed an entry in its
 * term has every acknowledged entry, unless a newer leader exists. The reads of one loop iteration therefore start a
 * round that queries each peer's term (hint.c). Once a quorum, including this node, reports the leader's term, the
 * reads are served from the current state. A newer leader needs a vote from that quorum, and a voter advances its term
 * first, so any write by that leader follows the reads.
 *
 * No disk I/O is needed. If a connection closes, the round is retried or the reads go through the log. If leadership is
 * lost, the reads fail.
 */
#include "base/clock.h"
#include "base/error.h"
#include "raft/store/node_internal.h"

enum { ROUND_TIMEOUT_MS = 100 };

static bool is_voter(const struct kw_raft_node *node, uint64_t id) {
    const struct raft_server *server = kw_raft_node_server(&node->raft.configuration, id);
    return server && server->role == RAFT_VOTER;
}

bool kw_raft_node_round_possible(const struct kw_raft_node *node) {
    return kw_raft_node_is_leader(node) && !kw_raft_node_is_transferring(node) &&
           node->committed_term == node->raft.current_term;
}

static bool round_has_quorum(const struct kw_raft_node *node, const struct kw_round *round) {
    unsigned votes = is_voter(node, node->options.id);
    for (unsigned i = 0; i < round->ack_count; i++) votes += is_voter(node, round->acks[i]);
    return votes > kw_raft_node_voters(node) / 2;
}

static struct kw_reads round_pop(struct kw_raft_node *node) {
    struct kw_reads reads = node->reads.rounds[0].reads;
    node->reads.round_count--;
    for (unsigned i = 0; i < node->reads.round_count; i++) node->reads.rounds[i] = node->reads.rounds[i + 1];
    node->reads.rounds[node->reads.round_count] = (struct kw_round){0};
    return reads;
}

/* A reply also covers earlier queries, so rounds reach a quorum in order. */
void kw_raft_node_round_complete(struct kw_raft_node *node) {
    while (node->reads.round_count > 0 && round_has_quorum(node, &node->reads.rounds[0])) {
        if (node->raft.last_applied < node->reads.rounds[0].index) return;
        bool still_leader = kw_raft_node_round_possible(node) && node->reads.rounds[0].term == node->raft.current_term;
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_complete(node, &reads, still_leader ? 0 : KW_ENOTLEADER);
    }
}

bool kw_raft_node_round_begin(struct kw_raft_node *node) {
    if (!kw_raft_node_round_possible(node)) return false;
    if (node->reads.round_count == KW_RAFT_NODE_ROUNDS_MAX) return true; /* reads wait for the next round */
    uint64_t number = ++node->reads.round_number;
    unsigned voters = kw_raft_node_voters(node), self = is_voter(node, node->options.id);
    if (kw_meta_transport_query_terms(node->transport, number) + self <= voters / 2) return false;
    struct kw_round *round = &node->reads.rounds[node->reads.round_count++];
    *round = (struct kw_round){
        .number = number, .term = node->raft.current_term, .index = node->raft.commit_index, .start_ms = kw_clock_ms()};
    kw_raft_node_read_take(node, &round->reads);
    node->stats.rounds++;
    kw_raft_node_round_complete(node); /* a single voter is its own quorum */
    return true;
}

static bool round_has_ack(const struct kw_round *round, uint64_t id) {
    for (unsigned i = 0; i < round->ack_count; i++) {
        if (round->acks[i] == id) return true;
    }
    return false;
}

void kw_raft_node_round_on_reply(void *ctx, uint64_t id, uint64_t number, uint64_t term) {
    struct kw_raft_node *node = ctx;
    if (node->closing) return;
    for (unsigned i = 0; i < node->reads.round_count; i++) {
        struct kw_round *round = &node->reads.rounds[i];
        if (round->number > number || round->term != term || round_has_ack(round, id)) continue;
        if (round->ack_count < KW_META_PEERS_MAX) round->acks[round->ack_count++] = id;
    }
    kw_raft_node_round_complete(node);
    if (node->reads.waiting.count > 0) kw_raft_node_wake(node);
}

void kw_raft_node_round_retry(struct kw_raft_node *node) {
    if (node->closing) return;
    while (node->reads.round_count > 0) {
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_requeue(node, &reads);
    }
}

void kw_raft_node_round_check(struct kw_raft_node *node) {
    if (node->reads.round_count == 0 || kw_clock_ms() - node->reads.rounds[0].start_ms < ROUND_TIMEOUT_MS) return;
    kw_raft_node_round_retry(node);
}

void kw_raft_node_round_fail(struct kw_raft_node *node, int code) {
    while (node->reads.round_count > 0) {
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_complete(node, &reads, code);
    }
}
