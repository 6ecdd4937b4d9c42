/* What leader_client.c (calls) and leader_peers.c (connections) share. */
#ifndef KW_RAFT_CLIENT_LEADER_INTERNAL_H
#define KW_RAFT_CLIENT_LEADER_INTERNAL_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/net/backoff.h"
#include "base/str.h"
#include "base/table.h"
#include "raft/client/leader_client.h"
#include "raft/client/meta_nodes.h"

enum { KW_LEADER_NAME_SIZE = 33 };

enum kw_leader_peer_state { KW_PEER_AWAY, KW_PEER_CONNECTING, KW_PEER_GREETING, KW_PEER_UP };

/* The connection to one node. */
struct kw_leader_peer {
    struct kw_leader_client *client;
    struct kw_meta_link *link; /* own; NULL: none */
    enum kw_leader_peer_state state;
    uint64_t id;     /* of the node, when it is up */
    uint64_t due_ms; /* AWAY: next attempt; CONNECTING, GREETING: deadline */
    uint64_t heard_ms;
    struct kw_backoff pause;
    unsigned attempts;
    unsigned greeting_replies;
    bool guarded; /* the greeting includes KEYWAY INITIALIZED (meta_guard.h) */
};

struct kw_leader_client {
    uv_loop_t *loop;
    uv_timer_t timer;
    uv_prepare_t flush;
    unsigned handles; /* open */
    bool closing;
    char *secret;                   /* own; NULL: none */
    char name[KW_LEADER_NAME_SIZE]; /* of all connections; with a tag the id of a request */
    /* leader_peers.c */
    struct kw_meta_nodes nodes;
    struct kw_leader_peer peers[KW_META_CLIENT_NODES_MAX]; /* of the same row in `nodes` */
    uint64_t term, leader_id;                              /* the newest that was heard of; 0: none */
    struct kw_leader_peer *leader;                         /* it is connected; NULL: not, or none is known */
    uint64_t leaderless_ms;                                /* since when there is none */
    /* leader_client.c */
    struct kw_table calls;              /* by tag */
    struct kw_leader_call *head, *tail; /* the same, in order */
    unsigned unsent;
    uint64_t tag;             /* the last one */
    uint64_t probe;           /* tag of the question whether the leader has a majority; 0: none is under way */
    uint64_t probe_ms;        /* when to ask again */
    bool ready;               /* it has */
    kw_leader_event_fn *hear; /* NULL: nobody wants events */
    void *hear_ctx;
    struct kw_str out; /* for the leader, at the end of the loop turn */
    uint64_t timer_due_ms;
};

/* leader_peers.c */
void kw_leader_peers_open(struct kw_leader_client *client);
void kw_leader_peers_tick(struct kw_leader_client *client, uint64_t now_ms);
void kw_leader_peers_close(struct kw_leader_client *client);
void kw_leader_peer_lose(struct kw_leader_peer *peer, const char *why);

/* leader_client.c: there is another leader, or none; a reply with its tag has come from it. */
void kw_leader_changed(struct kw_leader_client *client);
void kw_leader_replied(struct kw_leader_client *client, uint64_t tag, const char *reply, size_t len);

#endif
