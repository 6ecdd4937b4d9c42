/*
 * A client of the metadata service. It uses one connection to one node to receive slot maps, register this process
 * periodically and send commands. If the node is unresponsive, unreachable or has no leader, it tries the next one.
 *
 * Loop thread only. Callbacks never run inline. The limits below bound memory use, and all input is untrusted.
 */
#ifndef KW_RAFT_CLIENT_META_CLIENT_H
#define KW_RAFT_CLIENT_META_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

#include "base/resp/command.h"
#include "raft/client/meta_frame.h"
#include "raft/state/map.h"

enum {
    KW_META_CLIENT_NODES_MAX = 64,                  /* addresses known at once, configured or learned */
    KW_META_CLIENT_REQUESTS_MAX = 1024,             /* outstanding commands */
    KW_META_CLIENT_REQUEST_BYTES_MAX = 1024 * 1024, /* per command */
    KW_META_CLIENT_REPLY_MAX = 16 * 1024 * 1024,    /* per reply or push; larger replies fail with KW_ELIMIT */
    KW_META_CLIENT_UNSENT_MAX = 16 * 1024 * 1024,   /* bytes that the node has not read yet */
    KW_META_CLIENT_ADDRESS_SIZE = 272,              /* "host:port", an IPv6 host in brackets */
    KW_META_CLIENT_WHY_SIZE = 200,
};

struct kw_meta_client;

/* How this process registers (PROXY REGISTER). */
struct kw_meta_client_identity {
    const char *id;      /* at most 64 bytes, the same for the life of the process */
    const char *address; /* "host:port", or ":port" to use the connection's local address */
    const char *version;
    unsigned workers;
    unsigned sentinel_port;  /* at which other proxies check this one; 0: none */
    const char *user;        /* the ACL user that runs its clients' commands on the Redis nodes; may be NULL */
    uint64_t client_id_base; /* the first of its client IDs; 0: unknown */
};

/* The state of the connection. Unknown strings are "". */
struct kw_meta_client_status {
    bool up;                                  /* connected and watching */
    bool overdue;                             /* heartbeats are late, so updates may be missing too */
    bool auth_failed;                         /* the last attempt failed authentication */
    bool timed_out;                           /* a node has timed out since the last connection */
    bool empty;                               /* a node was rejected as empty since the last connection */
    char node[KW_META_CLIENT_ADDRESS_SIZE];   /* current node, or the last one tried */
    char leader[KW_META_CLIENT_ADDRESS_SIZE]; /* as that node last reported */
    uint64_t leader_id;                       /* 0: none is known */
    uint64_t applied_index;                   /* of that node, as last reported */
    uint64_t map_version;                     /* of the map held; 0: none */
    uint64_t last_seen_ms;                    /* kw_clock_ms() of the last input; 0: never */
    uint64_t reconnects;                      /* connections established after the first */
    char why[KW_META_CLIENT_WHY_SIZE];        /* why the last attempt or connection failed */
};

struct kw_meta_client_options {
    const char *nodes;                              /* see cluster/topology/seeds.h */
    const char *secret;                             /* NULL or "": none */
    const struct kw_meta_client_identity *identity; /* NULL: does not register */
    unsigned connect_timeout_ms;                    /* covers DNS, connect and greeting; 0: 1000 */
    unsigned overdue_ms;                            /* idle time before switching nodes; 0: see lease.h */
    unsigned alive_timeout_ms;                      /* idle time before disconnecting; 0: 3000 */
    unsigned register_ms;                           /* between registrations; 0: 5000 */
    unsigned request_timeout_ms;                    /* 0: 5000 */
    /* Receives a borrowed map; call kw_map_ref() to keep it. A map without nodes means that no cluster is attached. */
    void (*on_map)(void *ctx, struct kw_map *map);
    /*
     * Runs with `up` set after each successful connection. Runs once with `up` clear when all known nodes have failed;
     * the client keeps retrying.
     */
    void (*on_link)(void *ctx, bool up, const struct kw_meta_client_status *status);
    void (*on_status)(void *ctx, const struct kw_meta_client_status *status); /* the status changed; may be NULL */
    /* Any push other than a map or a heartbeat, borrowed for the call. May be NULL. */
    void (*on_push)(void *ctx, const struct kw_meta_push *push);
    void *ctx;
};

/* Copies the options and starts connecting. Returns 0, or KW_EINVALID if the address list is invalid. */
int kw_meta_client_new(struct kw_meta_client **out, uv_loop_t *loop, const struct kw_meta_client_options *opts);

/*
 * Receives 0 and one borrowed RESP value, or an error: KW_EUNREACHABLE (the command did not run), KW_ELINKLOST or
 * KW_ETIMEOUT (it may have run), or KW_ELIMIT (the reply is too large).
 */
typedef void kw_meta_client_reply_fn(void *ctx, int err, const char *reply, size_t len);

struct kw_meta_client_request {
    struct kw_str command; /* one RESP command; kw_meta_client_send() always takes ownership */
    int resp;              /* protocol of the reply: 2 or 3 */
    /* True for reads and for writes with a request ID. These are resent if the connection is lost. */
    bool idempotent;
    kw_meta_client_reply_fn *fn;
    void *ctx;
};

/*
 * Sends a command, or queues it while connecting. NOTLEADER redirects are followed. Returns 0 if `fn` will run, exactly
 * once. Otherwise returns KW_EUNREACHABLE (no node is reachable) or KW_ELIMIT (too many commands, or too large).
 */
int kw_meta_client_send(struct kw_meta_client *client, const struct kw_meta_client_request *request);

/* Sends an idempotent command with a RESP2 reply. `format` is as for kw_resp_command(). `fn` may be NULL. */
int kw_meta_client_command(struct kw_meta_client *client, kw_meta_client_reply_fn *fn, void *ctx, const char *format,
                           ...) KW_PRINTF(4, 5);

/*
 * Like kw_meta_client_command(), for a read that is sent periodically. One is often in flight when a node freezes, so
 * the client does not wait for its reply before it switches to another node.
 */
int kw_meta_client_poll(struct kw_meta_client *client, kw_meta_client_reply_fn *fn, void *ctx, const char *format, ...)
    KW_PRINTF(4, 5);

/*
 * Sets the report on cluster-wide settings (raft/commands/config.c), or NULL, and registers again if it
 * changed.
 */
void kw_meta_client_report(struct kw_meta_client *client, const char *settings);

/* Sets the `draining` field of this proxy in KEYWAY PROXIES, and registers again if it changed. */
void kw_meta_client_set_draining(struct kw_meta_client *client, bool draining);
/* Reports with the next registration that some writes of this proxy need this many replicas. */
void kw_meta_client_set_durable(struct kw_meta_client *client, unsigned replicas);

void kw_meta_client_status(const struct kw_meta_client *client, struct kw_meta_client_status *status);

/*
 * Deregisters this process (best effort) and closes the client. Outstanding commands fail before this returns. After
 * that only `closed` (may be NULL) runs, from the loop, once `client` is freed.
 */
void kw_meta_client_close(struct kw_meta_client *client, void (*closed)(void *ctx), void *ctx);

#endif
