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

void kw_vote_sender_follow(struct kw_vote_sender *reporter) {
    struct kw_raft_address leader;
    uint64_t id = kw_raft_node_leader(reporter->raft_node, &leader);
    bool wanted = id && kw_raft_node_role(reporter->raft_node) != KW_ROLE_LEADER;
    bool same = reporter->link && leader.port == reporter->to.port && strcmp(leader.host, reporter->to.host) == 0;
    if (wanted && same) return;
    kw_control_link_drop(&reporter->link);
    if (!wanted) return;
    reporter->to = leader;
    struct kw_control_link_options options = {
        .host = leader.host, .port = leader.port, .peer = KW_TLS_META, .auth = &reporter->auth};
    reporter->link = kw_control_link_new(reporter->loop, &options);
}

void kw_vote_sender_send(struct kw_vote_sender *reporter, const struct kw_str *vote, unsigned inaccessible,
                         const char *problem) {
    char count[16];
    snprintf(count, sizeof(count), "%u", inaccessible);
    const char *argv[] = {"KEYWAY", "VOTE", reporter->self_id, vote->len ? vote->data : " ", count, problem};
    if (reporter->link) (void)kw_control_link_command(reporter->link, NULL, NULL, KW_ARRAY_LEN(argv), argv, NULL);
}

struct kw_vote_sender *kw_vote_sender_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret) {
    struct kw_vote_sender *reporter = kw_calloc(1, sizeof(*reporter));
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(raft_node, &stats);
    *reporter = (struct kw_vote_sender){.loop = loop, .raft_node = raft_node, .auth.password = secret};
    snprintf(reporter->self_id, sizeof(reporter->self_id), "%llu", (unsigned long long)stats.id);
    kw_vote_sender_follow(reporter);
    return reporter;
}

void kw_vote_sender_free(struct kw_vote_sender *reporter) {
    kw_control_link_drop(&reporter->link);
    kw_free(reporter);
}
