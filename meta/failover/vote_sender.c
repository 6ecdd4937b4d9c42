/* Sends votes over a control link, which also works with metadata nodes because they support RESP, AUTH and PING. */
#include "meta/failover/vote_sender.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "raft/node.h"

struct kw_vote_sender {
    uv_loop_t *loop;
    struct kw_raft_node *raft_node;
    struct kw_control_link_auth auth;
    struct kw_control_link *link; /* owned; NULL on the leader, or if there is none */
    struct kw_raft_address to;
    char self_id[24]; /* in decimal */
};

static bool has_link_to(const struct kw_vote_sender *sender, const struct kw_raft_address *address) {
    if (!sender->link) return false;
    return address->port == sender->to.port && strcmp(address->host, sender->to.host) == 0;
}

void kw_vote_sender_follow(struct kw_vote_sender *sender) {
    struct kw_raft_address leader;
    uint64_t leader_id = kw_raft_node_leader(sender->raft_node, &leader);
    bool follows_leader = leader_id && kw_raft_node_role(sender->raft_node) != KW_ROLE_LEADER;
    if (follows_leader && has_link_to(sender, &leader)) return;

    kw_control_link_drop(&sender->link);
    if (!follows_leader) return;

    sender->to = leader;
    struct kw_control_link_options options = {
        .host = leader.host, .port = leader.port, .peer = KW_TLS_META, .auth = &sender->auth};
    sender->link = kw_control_link_new(sender->loop, &options);
}

void kw_vote_sender_send(struct kw_vote_sender *sender, const struct kw_str *vote, unsigned inaccessible,
                         const char *problem) {
    char count[16];
    snprintf(count, sizeof(count), "%u", inaccessible);
    const char *argv[] = {"KEYWAY", "VOTE", sender->self_id, vote->len ? vote->data : " ", count, problem};
    if (sender->link) (void)kw_control_link_command(sender->link, NULL, NULL, KW_ARRAY_LEN(argv), argv, NULL);
}

struct kw_vote_sender *kw_vote_sender_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret) {
    struct kw_vote_sender *sender = kw_calloc(1, sizeof(*sender));
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(raft_node, &stats);
    *sender = (struct kw_vote_sender){.loop = loop, .raft_node = raft_node, .auth.password = secret};
    snprintf(sender->self_id, sizeof(sender->self_id), "%llu", (unsigned long long)stats.id);
    kw_vote_sender_follow(sender);
    return sender;
}

void kw_vote_sender_free(struct kw_vote_sender *sender) {
    kw_control_link_drop(&sender->link);
    kw_free(sender);
}
