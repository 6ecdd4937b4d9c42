/*
 * The crash hint: a connection to each peer. When the peer's process ends, for whatever reason, its kernel closes the
 * connection: this node learns it within a network latency, long before heartbeats are missed. A frozen process or a
 * lost machine is noticed by missed heartbeats only.
 *
 * The connection also confirms a leader without writing to a disk. The leader sends a number (eight bytes, little
 * endian); the peer answers with that number and its current term. If that is still the leader's term, the peer had
 * voted for no other leader when the question was sent. A majority of such answers confirms the leader.
 *
 * A connection that ended or failed is dialled again every 150 ms. On the loop's thread; part of the transport.
 */
#ifndef KW_RAFT_STORE_HINT_H
#define KW_RAFT_STORE_HINT_H

#include <stdint.h>
#include <uv.h>

struct kw_hint;
struct kw_heard;
struct kw_meta_transport;

struct kw_hints {
    struct kw_hint *dialled; /* own: one a peer */
    struct kw_heard *heard;  /* own: what peers have dialled, one a peer */
};

/* A peer's connection, which is ours from here on; an older one of the same peer is closed. */
void kw_hints_take(struct kw_meta_transport *transport, uint64_t id, uv_tcp_t *tcp);
/* Closes all connections. kw_meta_transport_ask() and kw_meta_transport_level() return 0 from then on. */
void kw_hints_close(struct kw_meta_transport *transport);

#endif
