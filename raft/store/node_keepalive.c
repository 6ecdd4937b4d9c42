/*
 * Keeps libraft's connections working. libraft opens one connection to each peer for sending and never reads from it: a
 * follower connects to another only when it has a message for it, and notices that a peer was restarted only when a
 * message is lost. Either would delay the first vote of an election. So every member is sent a meaningless message once
 * a second, and two when its process ends or starts: on a dead connection the first is answered with a reset, and the
 * second makes libraft notice that and connect anew.
 *
 * The message is the answer to a vote of term 0, which any node ignores.
 */
#include "base/alloc.h"
#include "raft/store/node_internal.h"

enum { AGAIN_MS = 60, VOTE_RESULT_VERSION = 2 };

static void on_sent(struct raft_io_send *send, int status KW_UNUSED) {
    kw_free(send);
}

static void warm(struct kw_raft_node *node, const struct raft_server *server) {
    struct raft_message message = {
        .type = RAFT_REQUEST_VOTE_RESULT,
        .server_id = server->id,
        .server_address = server->address,
    };
    message.request_vote_result.version = VOTE_RESULT_VERSION;
    struct raft_io_send *send = kw_calloc(1, sizeof(*send));
    if (node->io->send(node->io, send, &message, on_sent) != 0) kw_free(send);
}

void kw_raft_node_warm_all(struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    if (node->closing || node->failed) return;
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id != node->options.id) warm(node, &conf->servers[i]);
    }
}

static void on_again(uv_timer_t *timer) {
    kw_raft_node_warm_all(timer->data);
}

void kw_raft_node_warm_peer(struct kw_raft_node *node, uint64_t id) {
    const struct raft_server *server = kw_raft_node_server(&node->raft.configuration, id);
    if (node->closing || node->failed || !server) return;
    warm(node, server);
    uv_timer_start(&node->warm_again, on_again, AGAIN_MS, 0);
}
