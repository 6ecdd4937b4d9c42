/*
 * Tracks this node's role and the leader. libraft does not report changes, so it is asked at the end of each turn. A
 * new leader commits an entry of its own at once, since only that commits the entries of earlier terms. The list of
 * members is watched in the same way: the transport connects to new members, and a node that became a standby or is no
 * longer a member was removed: it retires its folder and ends.
 */
#include <string.h>

#include "base/error.h"
#include "base/log.h"
#include "raft/store/node_internal.h"

/* Time for the reply to the client that had the node removed. */
enum { PARTING_MS = 200 };

const struct raft_server *kw_raft_node_server(const struct raft_configuration *conf, uint64_t id) {
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) return &conf->servers[i];
    }
    return NULL;
}

unsigned kw_raft_node_voters(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned count = 0;
    for (unsigned i = 0; i < conf->n; i++) count += conf->servers[i].role == RAFT_VOTER;
    return count;
}

const char *kw_raft_node_role_name(enum kw_raft_node_role role) {
    static const char *const names[] = {"follower", "candidate", "leader", "stopped"};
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

uint64_t kw_raft_node_leader(const struct kw_raft_node *node, struct kw_meta_address *out) {
    const char *address = NULL;
    char why[128];
    raft_id id = 0;
    if (kw_raft_node_role(node) != KW_ROLE_STOPPED) raft_leader((struct raft *)(uintptr_t)&node->raft, &id, &address);
    if (!out || id == 0) return id;
    if (!address || kw_meta_address_parse(out, address, strlen(address), why, sizeof(why)) != 0) {
        *out = (struct kw_meta_address){0};
    }
    return id;
}

static void leader_begin(struct kw_raft_node *node) {
    struct kw_record nop = {.type = KW_RECORD_NOP};
    node->no_space_ms = 0;
    kw_raft_node_submit(node, &nop, NULL, NULL);
    kw_raft_node_level_check(node);
}

static void role_changed(struct kw_raft_node *node, uint64_t term, uint64_t leader) {
    /* Without a majority a node stands for election again and again: INFO shows that. */
    bool news = leader != 0 || node->seen.leader != 0;
    node->seen.leader = leader;
    kw_log(news ? KW_LOG_NOTICE : KW_LOG_VERBOSE, "raft: Node %llu is %s in term %llu (leader: %llu).",
           (unsigned long long)node->options.id, kw_raft_node_role_name(kw_raft_node_role(node)),
           (unsigned long long)term, (unsigned long long)leader);
    if (kw_raft_node_leads(node)) leader_begin(node);
    node->called_out = true;
    if (node->options.on_role) node->options.on_role(node->options.ctx);
}

static void state_poll(struct kw_raft_node *node) {
    const char *address;
    int state = node->raft.state;
    raft_id leader = 0;
    uint64_t term = node->raft.current_term;
    raft_leader(&node->raft, &leader, &address);
    if (state != RAFT_FOLLOWER && term != node->seen.candidate_term) {
        node->seen.candidate_term = term;
        node->stats.elections++;
    }
    if (state == node->seen.state && term == node->seen.term && leader == node->seen.leader) return;
    node->seen.state = state;
    node->seen.term = term;
    role_changed(node, term, leader);
}

static void removed(struct kw_raft_node *node) {
    if (node->failed) return;
    int code = kw_disk_retire(node->disk);
    kw_raft_node_fail(node, PARTING_MS, "Node %llu was removed from the metadata service.%s",
                      (unsigned long long)node->options.id,
                      code ? " The removal could not be recorded on disk. Delete the data directory." : "");
    node->fatal.code = KW_EINVALID; /* as a start on this folder is refused from now on */
}

/* Of what is committed. A standby is on its way out: members are spares first, then voters. */
static void membership_check(struct kw_raft_node *node) {
    const struct raft_server *self = kw_raft_node_server(&node->raft.configuration_committed, node->options.id);
    if ((!self && node->seen.was_member) || (self && self->role == RAFT_STANDBY)) removed(node);
    /* A spare that did not come in time is taken out again and may be added anew: its log then holds its own removal.
     */
    if (self && self->role == RAFT_VOTER) node->seen.was_member = true;
}

static void configuration_poll(struct kw_raft_node *node) {
    uint64_t committed = node->raft.configuration_committed_index;
    uint64_t uncommitted = node->raft.configuration_uncommitted_index;
    if (committed == node->seen.committed && uncommitted == node->seen.uncommitted) return;
    node->seen.committed = committed;
    node->seen.uncommitted = uncommitted;
    kw_meta_transport_peers(node->transport, &node->raft.configuration);
    kw_raft_node_warm_all(node);
    membership_check(node);
}

void kw_raft_node_role_poll(struct kw_raft_node *node) {
    configuration_poll(node);
    state_poll(node);
}
