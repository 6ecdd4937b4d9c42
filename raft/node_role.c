/*
 * Tracks the node's role. It polls libraft for the role, leader and membership at the end of
 * each loop iteration. A new leader immediately submits a no-op, which commits the entries of earlier terms. The
 * transport connects to new members. A node that was demoted to standby or removed retires its data directory and
 * exits.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/crash_hint.h"
#include "raft/node_internal.h"

/* Leaves time to reply to the client that requested the removal. */
enum { EXIT_DELAY_MS = 200 };

const char *kw_raft_node_role_name(enum kw_raft_node_role role) {
    static const char *const names[] = {"follower", "candidate", "leader", "stopped"};
    KW_ASSERT((unsigned)role < KW_ARRAY_LEN(names));
    return names[role];
}

enum kw_raft_node_role kw_raft_node_role(const struct kw_raft_node *node) {
    if (node->closing || node->failed) return KW_ROLE_STOPPED;
    switch (node->raft.state) {
    case RAFT_LEADER: return KW_ROLE_LEADER;
    case RAFT_CANDIDATE: return KW_ROLE_CANDIDATE;
    default: return KW_ROLE_FOLLOWER;
    }
}

static void leader_begin(struct kw_raft_node *node) {
    node->no_space_ms = 0;
    kw_raft_node_requests_submit(node, node->options.machine->nop, NULL, NULL);
    kw_raft_node_level_start(node);
}

static void role_changed(struct kw_raft_node *node, uint64_t term, uint64_t leader) {
    /* Without a quorum, elections repeat forever. Log those at verbose level; INFO counts them. */
    bool notable = leader != 0 || node->seen.leader != 0;
    node->seen.leader = leader;
    kw_log(notable ? KW_LOG_NOTICE : KW_LOG_VERBOSE, "raft: Node %llu is %s in term %llu (leader: %llu).",
           (unsigned long long)node->options.id, kw_raft_node_role_name(kw_raft_node_role(node)),
           (unsigned long long)term, (unsigned long long)leader);
    if (kw_raft_node_is_leader(node)) leader_begin(node);
    node->callback_ran = true;
    if (node->options.on_role) node->options.on_role(node->options.ctx);
}

static void state_poll(struct kw_raft_node *node) {
    const char *address;
    int state = node->raft.state;
    raft_id leader = 0;
    uint64_t term = node->raft.current_term;
    raft_leader(&node->raft, &leader, &address);
    if (state != RAFT_FOLLOWER && !kw_raft_guard_in_pre_vote(&node->raft) && term != node->seen.candidate_term) {
        node->seen.candidate_term = term;
        node->stats.elections++;
    }
    if (state == node->seen.state && term == node->seen.term && leader == node->seen.leader) return;
    node->seen.state = state;
    node->seen.term = term;
    role_changed(node, term, leader);
}

static void handle_removal(struct kw_raft_node *node) {
    if (node->failed) return;
    int code = kw_disk_retire(node->disk);
    kw_raft_node_fail(node, EXIT_DELAY_MS, "Node %llu was removed from the metadata service.%s",
                      (unsigned long long)node->options.id,
                      code ? " The removal could not be recorded on disk. Delete the data directory." : "");
    node->fatal.code = KW_EINVALID; /* the directory can no longer be used */
}

/* Checks the committed configuration. New members are spares and then voters, so a standby is being removed. */
static void membership_check(struct kw_raft_node *node) {
    const struct raft_server *self =
        kw_raft_transport_find_server(&node->raft.configuration_committed, node->options.id);
    if ((!self && node->seen.was_member) || (self && self->role == RAFT_STANDBY)) handle_removal(node);
    /* Only voters count: a spare that timed out can be added again, and its log then contains its earlier removal. */
    if (self && self->role == RAFT_VOTER) node->seen.was_member = true;
}

static void configuration_poll(struct kw_raft_node *node) {
    uint64_t committed = node->raft.configuration_committed_index;
    uint64_t uncommitted = node->raft.configuration_uncommitted_index;
    if (committed == node->seen.committed && uncommitted == node->seen.uncommitted) return;
    node->seen.committed = committed;
    node->seen.uncommitted = uncommitted;
    kw_crash_hint_set_peers(node->transport, &node->raft.configuration);
    kw_raft_node_keepalive_all(node);
    membership_check(node);
}

void kw_raft_node_role_poll(struct kw_raft_node *node) {
    configuration_poll(node);
    state_poll(node);
}
