/*
 * Keeps libraft's connections alive. libraft connects to a peer only when it has a message, and never reads from that
 * connection, so it detects a restart only by losing a message. Either would delay the first vote of an election. Every
 * member therefore gets a no-op message once per second, and two when its process exits or starts. On a dead
 * connection, the first causes a reset and the second makes libraft reconnect.
 *
 * The message is a RequestVote result for term 0, which every node ignores.
 */
#include "base/alloc.h"
#include "raft/node_internal.h"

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
    const struct raft_server *server = kw_raft_transport_find_server(&node->raft.configuration, id);
    if (node->closing || node->failed || !server) return;
    send_keepalive(node, server);
    uv_timer_start(&node->keepalive_timer, on_second_probe, SECOND_PROBE_MS, 0);
}
