/* Accessors for the Raft node's state, and the statistics for INFO and STATUS. */
#include <string.h>

#include "raft/store/node_internal.h"

_Static_assert((int)KW_RAFT_NODE_GUARD_RULES == (int)KW_GUARD_RULE_COUNT, "each rule is shown");

bool kw_raft_node_applying_local(const struct kw_raft_node *node) {
    return node->applying_local;
}

const struct kw_meta_state *kw_raft_node_state(const struct kw_raft_node *node) {
    return node->state;
}

void kw_raft_node_listen(struct kw_raft_node *node, kw_lock_event_fn *fn, void *ctx) {
    kw_lock_listen(node->state, fn, ctx);
}

struct kw_meta_image *kw_raft_node_backup(struct kw_raft_node *node) {
    return kw_meta_state_freeze(node->state);
}

static uint64_t match_of(struct raft *raft, uint64_t id) {
    raft_index match = 0;
    if (raft->state != RAFT_LEADER || raft_match_index(raft, id, &match) != 0) return 0;
    return match;
}

static void fill_members(struct kw_raft_node *node, struct kw_raft_node_stats *out) {
    const struct raft_configuration *conf = &node->raft.configuration;
    char why[128];
    for (unsigned i = 0; i < conf->n && out->member_count < KW_META_PEERS_MAX; i++) {
        const struct raft_server *server = &conf->servers[i];
        struct kw_raft_node_member *member = &out->members[out->member_count];
        if (kw_meta_address_parse(&member->peer.address, server->address, strlen(server->address), why, sizeof(why))) {
            continue;
        }
        member->peer.id = server->id;
        member->voter = server->role == RAFT_VOTER;
        member->match_index = match_of(&node->raft, server->id);
        member->level = kw_raft_node_level_of(node, server->id);
        out->member_count++;
    }
}

static void fill_raft(struct kw_raft_node *node, struct kw_raft_node_stats *out) {
    struct raft *raft = &node->raft;
    out->term = raft_current_term(raft);
    out->commit_index = raft_commit_index(raft);
    out->applied_index = raft_last_applied(raft);
    out->last_index = raft_last_index(raft);
    out->snapshot_index = raft->trail.snapshot.index;
    for (unsigned rule = 0; rule < KW_ARRAY_LEN(out->guard); rule++) {
        out->guard[rule] = kw_guard_count(node->guard, rule);
    }
}

static uint64_t count_rejected_peers(const struct kw_raft_node *node) {
    struct kw_meta_transport_stats stats = {0};
    kw_meta_transport_stats(node->transport, &stats);
    return stats.rejected_secret + stats.rejected_protocol + stats.rejected_busy + stats.rejected_cluster;
}

void kw_raft_node_stats(struct kw_raft_node *node, struct kw_raft_node_stats *out) {
    *out = node->stats;
    out->id = node->options.id;
    out->role = kw_raft_node_role(node);
    out->queue_records = node->records;
    out->queue_bytes = node->bytes;
    out->rejected_peers = count_rejected_peers(node);
    if (node->closing) return; /* libraft is shutting down */
    out->leader_id = kw_raft_node_leader(node, &out->leader);
    fill_raft(node, out);
    fill_members(node, out);
}
