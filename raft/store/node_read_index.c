/*
 * Linearizable reads without the log (Ongaro's thesis on Raft, 6.4). A leader that has committed an entry of its own
 * term has every acknowledged entry, unless another leader has been elected; and none has been while a majority is
 * still in the leader's term. So the reads of a turn start a round: each peer is asked for its term (hint.c). When a
 * majority, this node included, is in the leader's term, the reads are answered from the present state. A later leader
 * needs the vote of one of these peers, which moves to the new term before it votes: so whatever that leader
 * acknowledges comes after the reads.
 *
 * No disk is involved. What can fail: a peer's connection ends (the round asks again, or the log confirms the reads);
 * leadership ends (the reads fail).
 */
#include "base/clock.h"
#include "base/error.h"
#include "raft/store/node_internal.h"

enum { PATIENCE_MS = 100 };

static bool is_voter(const struct kw_raft_node *node, uint64_t id) {
    const struct raft_server *server = kw_raft_node_server(&node->raft.configuration, id);
    return server && server->role == RAFT_VOTER;
}

bool kw_raft_node_round_possible(const struct kw_raft_node *node) {
    return kw_raft_node_leads(node) && !kw_raft_node_hands_on(node) && node->settled_term == node->raft.current_term;
}

static bool round_is_won(const struct kw_raft_node *node, const struct kw_round *round) {
    unsigned ours = is_voter(node, node->options.id);
    for (unsigned i = 0; i < round->heard_count; i++) ours += is_voter(node, round->heard[i]);
    return ours > kw_raft_node_voters(node) / 2;
}

static struct kw_reads round_pop(struct kw_raft_node *node) {
    struct kw_reads reads = node->reads.rounds[0].reads;
    node->reads.round_count--;
    for (unsigned i = 0; i < node->reads.round_count; i++) node->reads.rounds[i] = node->reads.rounds[i + 1];
    node->reads.rounds[node->reads.round_count] = (struct kw_round){0};
    return reads;
}

/* Answers to a later question count for the earlier ones, so rounds are won in order. */
void kw_raft_node_round_settle(struct kw_raft_node *node) {
    while (node->reads.round_count > 0 && round_is_won(node, &node->reads.rounds[0])) {
        if (node->raft.last_applied < node->reads.rounds[0].index) return;
        bool holds = kw_raft_node_round_possible(node) && node->reads.rounds[0].term == node->raft.current_term;
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_give(node, &reads, holds ? 0 : KW_ENOTLEADER);
    }
}

bool kw_raft_node_round_begin(struct kw_raft_node *node) {
    if (!kw_raft_node_round_possible(node)) return false;
    if (node->reads.round_count == KW_RAFT_NODE_ROUNDS_MAX) return true; /* they gather for the next one */
    uint64_t number = ++node->reads.round_number;
    unsigned all = kw_raft_node_voters(node), self = is_voter(node, node->options.id);
    if (kw_meta_transport_ask(node->transport, number) + self <= all / 2) return false;
    struct kw_round *round = &node->reads.rounds[node->reads.round_count++];
    *round = (struct kw_round){
        .number = number, .term = node->raft.current_term, .index = node->raft.commit_index, .began_ms = kw_clock_ms()};
    kw_raft_node_read_take(node, &round->reads);
    node->stats.rounds++;
    kw_raft_node_round_settle(node); /* alone, this node is the majority */
    return true;
}

static bool round_has(const struct kw_round *round, uint64_t id) {
    for (unsigned i = 0; i < round->heard_count; i++) {
        if (round->heard[i] == id) return true;
    }
    return false;
}

void kw_raft_node_round_answer(void *ctx, uint64_t id, uint64_t number, uint64_t term) {
    struct kw_raft_node *node = ctx;
    if (node->closing) return;
    for (unsigned i = 0; i < node->reads.round_count; i++) {
        struct kw_round *round = &node->reads.rounds[i];
        if (round->number > number || round->term != term || round_has(round, id)) continue;
        if (round->heard_count < KW_META_PEERS_MAX) round->heard[round->heard_count++] = id;
    }
    kw_raft_node_round_settle(node);
    if (node->reads.waiting.count > 0) kw_raft_node_wake(node);
}

void kw_raft_node_round_retry(struct kw_raft_node *node) {
    if (node->closing) return;
    while (node->reads.round_count > 0) {
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_return(node, &reads);
    }
}

void kw_raft_node_round_check(struct kw_raft_node *node) {
    if (node->reads.round_count == 0 || kw_clock_ms() - node->reads.rounds[0].began_ms < PATIENCE_MS) return;
    kw_raft_node_round_retry(node);
}

void kw_raft_node_round_fail(struct kw_raft_node *node, int code) {
    while (node->reads.round_count > 0) {
        struct kw_reads reads = round_pop(node);
        kw_raft_node_read_give(node, &reads, code);
    }
}
