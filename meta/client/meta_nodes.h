/*
 * The known metadata nodes and the connections to them, for meta_client.h. Configured addresses are permanent, and
 * learned ones follow the membership. Loop thread, except for the guard policy.
 */
#pragma once

#include <uv.h>

#include "base/net/backoff.h"
#include "cluster/topology/seeds.h"
#include "meta/client/meta_frame.h"

enum {
    KW_META_NODES_MAX = 64,                /* addresses known at once; more are ignored */
    KW_META_REPLY_MAX = 16 * 1024 * 1024,  /* per reply or push, except with KW_META_SEQUENTIAL */
    KW_META_UNSENT_MAX = 16 * 1024 * 1024, /* bytes that a node has not read yet, with the same exception */
    KW_META_ADDRESS_SIZE = 272,            /* "host:port", an IPv6 host in brackets */
    KW_META_WHY_SIZE = 200,
};

enum kw_meta_mode {
    /*
     * For a proxy's main thread. Connects to all nodes and prefers the leader, but uses another node if that is not
     * available. A command does not wait for an election, and fails at once if no node is reachable.
     */
    KW_META_ANY_NODE,
    /*
     * For a proxy's workers. Connects to all nodes and uses only the leader. Commands are tagged (meta/api/pending.c),
     * so that one that blocks delays no other, and the service deduplicates those that are resent.
     */
    KW_META_LEADER,
    /*
     * For keyway-cli, whose loop runs only while it waits for its one command. Tries one node at a time until the
     * command times out. Uses plain RESP2 without heartbeats, so a proxy can stand in for a node.
     */
    KW_META_SEQUENTIAL,
};

/*
 * The guard keeps a process away from an empty metadata service that has replaced a lost one. Such a service would
 * grant locks that are still held, and would report that there are no users, key families or settings.
 *
 * Every connection sends KEYWAY INITIALIZED in its greeting, and treats an empty node as unreachable. A node cannot
 * lose its data without a restart, so one check per connection is enough.
 */
enum kw_meta_guard {
    KW_META_GUARD_OFF,       /* an empty service is acceptable; the default */
    KW_META_GUARD_UNDECIDED, /* reject it for now, but do not report an outage */
    KW_META_GUARD_ON,        /* reject it */
};

/* Sets the policy for all future connections of the process. Any thread. */
void kw_meta_nodes_set_guard(enum kw_meta_guard guard);
enum kw_meta_guard kw_meta_nodes_guard(void);

struct kw_meta_nodes_options {
    enum kw_meta_mode mode;
    const char *secret;          /* NULL or "": none */
    unsigned min_interface;      /* refuse a node with a lower KW_INTERFACE; not with KW_META_SEQUENTIAL */
    bool proxies;                /* KW_META_SEQUENTIAL: the addresses are those of proxies */
    const char *user;            /* KW_META_SEQUENTIAL; NULL or "": the default user */
    const char *tls_name;        /* the server name for TLS; NULL: the node's host */
    unsigned connect_timeout_ms; /* covers DNS, connect and greeting; 0: 1000 */
    unsigned overdue_ms;         /* time without a heartbeat before a node is overdue; 0: see lease.h */
    unsigned alive_timeout_ms;   /* time without a heartbeat before disconnecting; 0: 3000 */
};

struct kw_meta_node {
    struct kw_meta_nodes *nodes;
    struct kw_seed seed;
    char address[KW_META_ADDRESS_SIZE];
    bool configured;
    bool up;      /* the greeting has succeeded */
    bool overdue; /* it is up, but its heartbeats are late */
    bool failed;  /* it is not up, and its last attempt or short-lived connection has failed */
    /* While it is up, from the greeting and the last heartbeat. Unknown numbers are 0. */
    uint64_t id, leader_id, term, applied_index;
    char leader[KW_META_ADDRESS_SIZE];

    /* Private. */
    struct kw_meta_connection *connection; /* owned; may be NULL */
    uint64_t due_ms;                       /* the connection's deadline, or else the next attempt */
    struct kw_backoff backoff;
    unsigned attempts;
    bool listed; /* appears in the member list being read */
};

/* All arguments are borrowed for the call. */
struct kw_meta_nodes_hooks {
    void (*on_change)(struct kw_meta_node *node); /* it came up, sent a heartbeat or became overdue */
    /*
     * The connection was closed, and will be retried. `err` is KW_EINVALID (authentication failed), KW_EUNKNOWN (the
     * node is empty), KW_ERANGE (it is too old), KW_ETIMEOUT, KW_EUNREACHABLE, KW_EPROTOCOL, or the argument of
     * kw_meta_nodes_fail().
     */
    void (*on_down)(struct kw_meta_node *node, int err, const char *why);
    /* `reply` is NULL if it exceeded KW_META_REPLY_MAX and was skipped. */
    void (*on_reply)(struct kw_meta_node *node, uint64_t tag, const char *reply, size_t len);
    void (*on_push)(struct kw_meta_node *node, const struct kw_meta_push *push); /* other than a heartbeat */
};

struct kw_meta_nodes {
    uv_loop_t *loop;
    const struct kw_meta_nodes_hooks *hooks;
    struct kw_meta_nodes_options opts;            /* its strings are owned, and NULL instead of "" */
    char name[33];                                /* KW_META_LEADER: name and tag form a request ID */
    struct kw_meta_node *list[KW_META_NODES_MAX]; /* owned */
    unsigned count;
    struct kw_meta_node *wanted; /* KW_META_SEQUENTIAL: the only node to connect to; NULL: none */
    bool has_output;             /* kw_meta_nodes_flush() has work to do */
};

/* Parses the configured addresses into a zeroed `nodes`, but does not connect. Returns 0 or KW_EINVALID. */
int kw_meta_nodes_init(struct kw_meta_nodes *nodes, const char *addresses, const struct kw_meta_nodes_options *opts);
/* Closes the connections and removes the nodes. No more hooks run, and unsent bytes are dropped. */
void kw_meta_nodes_deinit(struct kw_meta_nodes *nodes);

/* Returns the node at an address, adding it if necessary. Returns NULL if that is invalid or the list is full. */
struct kw_meta_node *kw_meta_nodes_learn(struct kw_meta_nodes *nodes, struct kw_arg address);
/* Learns the members in the STATUS reply of `from`. Removes the other nodes, except for it and the configured ones. */
void kw_meta_nodes_set_members(struct kw_meta_node *from, const char *reply, size_t len);

/* Starts the attempts and enforces the deadlines that are due. Call it again at kw_meta_nodes_due_ms(). */
void kw_meta_nodes_check(struct kw_meta_nodes *nodes, uint64_t now_ms);
uint64_t kw_meta_nodes_due_ms(const struct kw_meta_nodes *nodes);
/* Writes the commands that were started since the last call. */
void kw_meta_nodes_flush(struct kw_meta_nodes *nodes);
/* Returns the bytes that wait to be written to a node that is up. */
size_t kw_meta_nodes_unsent(const struct kw_meta_node *node);
/* Ends the backoff of a node that has no connection, and forgets that it has failed. */
void kw_meta_nodes_retry(struct kw_meta_node *node);

/* The following functions require a node that is up. */

/* Starts a command. The caller appends `argc` bulk strings to the result. With KW_META_LEADER, 0 cancels `tag`. */
struct kw_str *kw_meta_nodes_command(struct kw_meta_node *node, uint64_t tag, size_t argc);
/* KW_META_SEQUENTIAL: fails the connection if no bytes move for this long before the next reply. */
void kw_meta_nodes_expect_reply(struct kw_meta_node *node, uint64_t timeout_ms);
/* Writes the local address of the connection without the port, or "" if it is unknown. */
void kw_meta_nodes_local_host(const struct kw_meta_node *node, char *out, size_t size);
/* Closes the connection and runs on_down. */
void kw_meta_nodes_fail(struct kw_meta_node *node, int err, const char *why);
