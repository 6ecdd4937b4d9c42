/* A connection to each peer, which closes when the peer's process exits. Runs on the loop thread. */
#pragma once

#include "raft/transport.h"

/*
 * Replaces the set of peers that have a crash hint connection, skipping this node. Reconnects to a peer whose address
 * changed. Call it after raft_init.
 */
void kw_crash_hint_set_peers(struct kw_raft_transport *transport, const struct raft_configuration *conf);

/*
 * Queries the term of each connected peer, and returns the number of queries sent. Each peer replies once, or its
 * connection closes (on_peer). `number` must increase with each call.
 */
unsigned kw_crash_hint_query_terms(struct kw_raft_transport *transport, uint64_t number);

/* Returns the format level that a peer supports, or 0 if its crash hint connection is down. */
unsigned kw_crash_hint_peer_level(const struct kw_raft_transport *transport, uint64_t id);

/* ---- for transport.c */

/* Takes ownership of a peer's inbound connection, and closes its previous one. */
void kw_crash_hint_accept(struct kw_raft_transport *transport, uint64_t id, const char *ip, uv_tcp_t *tcp);
/* Returns the source IP address of a peer's open inbound connection, or NULL. Borrowed until the loop runs again. */
const char *kw_crash_hint_source(struct kw_raft_transport *transport, uint64_t id);
/* Returns true if the node has been removed from the peers, and is not connected to this one. */
bool kw_crash_hint_has_left(struct kw_raft_transport *transport, uint64_t id);
/* Stops reporting the source address `ip`, because the peer could not be authenticated there. */
void kw_crash_hint_forget_source(struct kw_raft_transport *transport, uint64_t id, const char *ip);
/* Closes all connections. kw_crash_hint_query_terms() and kw_crash_hint_peer_level() return 0 from then on. */
void kw_crash_hint_close(struct kw_raft_transport *transport);
void kw_crash_hint_free(struct kw_raft_transport *transport);
