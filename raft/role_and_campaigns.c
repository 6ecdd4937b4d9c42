/*
 * Tracks the node's role, and keeps elections short. It polls libraft for the role, leader and membership at the end of
 * each loop iteration. A new leader immediately submits a no-op, which commits the entries of earlier terms. The
 * transport connects to new members. A node that was demoted to standby or removed retires its data directory and
 * exits.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/node_internal.h"

/* Leaves time to reply to the client that requested the removal. */
enum { EXIT_DELAY_MS = 200 };

unsigned kw_raft_node_voters(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned count = 0;
    for (unsigned i = 0; i < conf->n; i++) count += conf->servers[i].role == RAFT_VOTER;
    return count;
}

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

uint64_t kw_raft_node_leader(const struct kw_raft_node *node, struct kw_raft_address *out) {
    const char *address = NULL;
    char why[128];
    raft_id id = 0;
    if (kw_raft_node_role(node) != KW_ROLE_STOPPED) raft_leader((struct raft *)(uintptr_t)&node->raft, &id, &address);
    if (!out || id == 0) return id;
    if (!address || kw_raft_address_parse(out, address, strlen(address), why, sizeof(why)) != 0) {
        *out = (struct kw_raft_address){0};
    }
    return id;
}

static void leader_begin(struct kw_raft_node *node) {
    node->no_space_ms = 0;
    kw_raft_node_submit(node, node->options.machine->nop, NULL, NULL);
    kw_raft_node_level_check(node);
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
    if (state != RAFT_FOLLOWER && !kw_guard_in_pre_vote(&node->raft) && term != node->seen.candidate_term) {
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
    const struct raft_server *self = kw_raft_find_server(&node->raft.configuration_committed, node->options.id);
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
    kw_raft_transport_peers(node->transport, &node->raft.configuration);
    kw_raft_node_keepalive_all(node);
    membership_check(node);
}

void kw_raft_node_role_poll(struct kw_raft_node *node) {
    configuration_poll(node);
    state_poll(node);
}

/*
 * ---- elections after a crash hint
 * Starts an election when the crash hint (crash_detection.c) reports that the leader exited, without waiting for the
 * election timeout. The election begins with a pre-vote, which a peer grants only if it has lost the leader too. A
 * broken connection therefore cannot depose a healthy leader. To avoid split votes, nodes campaign in ID order, and
 * only while there is no new leader. Hints are rate-limited per leader, because a node that campaigns reports no
 * leader.
 */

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

bool kw_raft_node_hint_is_leader_down(void *ctx) {
    const struct kw_raft_node *node = ctx;
    uint64_t leader = known_leader(&node->raft);
    return leader != 0 && leader == node->hint.leader && kw_raft_transport_level(node->transport, leader) == 0;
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
    if (known_leader(raft) != hint->leader && !kw_guard_in_pre_vote(raft)) return;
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
    kw_guard_campaign(node->guard);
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

/*
 * ---- keepalives
 * Keeps libraft's connections alive. libraft connects to a peer only when it has a message, and never reads from that
 * connection, so it detects a restart only by losing a message. Either would delay the first vote of an election. Every
 * member therefore gets a no-op message once per second, and two when its process exits or starts. On a dead
 * connection, the first causes a reset and the second makes libraft reconnect.
 *
 * The message is a RequestVote result for term 0, which every node ignores.
 */

enum { SECOND_PROBE_MS = 60, VOTE_RESULT_VERSION = 2 };

static void on_sent(struct raft_io_send *send, int status KW_UNUSED) {
    kw_free(send);
}

static void send_keepalive(struct kw_raft_node *node, const struct raft_server *server) {
    struct raft_message message = {
        .type = RAFT_REQUEST_VOTE_RESULT,
        .server_id = server->id,
        .server_address = server->address,
    };
    message.request_vote_result.version = VOTE_RESULT_VERSION;
    struct raft_io_send *send = kw_calloc(1, sizeof(*send));
    if (node->io->send(node->io, send, &message, on_sent) != 0) kw_free(send);
}

void kw_raft_node_keepalive_all(struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    if (node->closing || node->failed) return;
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id != node->options.id) send_keepalive(node, &conf->servers[i]);
    }
}

static void on_second_probe(uv_timer_t *timer) {
    kw_raft_node_keepalive_all(timer->data);
}

void kw_raft_node_keepalive_peer(struct kw_raft_node *node, uint64_t id) {
    const struct raft_server *server = kw_raft_find_server(&node->raft.configuration, id);
    if (node->closing || node->failed || !server) return;
    send_keepalive(node, server);
    uv_timer_start(&node->keepalive_timer, on_second_probe, SECOND_PROBE_MS, 0);
}
