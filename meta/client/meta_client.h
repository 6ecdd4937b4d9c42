/*
 * The client of the metadata service, for the proxy and for keyway-cli. It picks the node that gets the commands,
 * resends those that may be resent, and reports whether one that failed may have run. meta_watch.h adds slot maps.
 *
 * Loop thread only. Callbacks never run inline. All input is untrusted.
 */
#pragma once

#include <uv.h>

#include "base/resp/command.h"
#include "meta/client/meta_frame.h"
#include "meta/client/meta_nodes.h"

/* With KW_META_ANY_NODE, these limits bound memory use. */
enum {
    KW_META_CLIENT_REQUESTS_MAX = 1024,              /* outstanding commands */
    KW_META_CLIENT_REQUEST_BYTES_MAX = 1024 * 1024,  /* per command */
    KW_META_CLIENT_CALL_BYTES_MAX = 2 * 1024 * 1024, /* the same for kw_meta_client_call() */
};

struct kw_meta_client;
struct kw_meta_call;

/* The state of the current node, which gets the commands. Unknown strings are "". */
struct kw_meta_client_status {
    bool up;                           /* there is a current node */
    bool overdue;                      /* heartbeats are late, so updates may be missing too */
    bool timed_out;                    /* a node has timed out since the client was last up */
    bool empty;                        /* a node was rejected as empty since the client was last up */
    char node[KW_META_ADDRESS_SIZE];   /* current node, or the last one that failed */
    char leader[KW_META_ADDRESS_SIZE]; /* as that node last reported */
    uint64_t leader_id;                /* 0: none is known */
    uint64_t applied_index;            /* of that node, as last reported */
    uint64_t last_seen_ms;             /* kw_clock_ms() of the last input; 0: never */
    uint64_t map_version;              /* set by meta_watch.h: of the map held; 0: none */
    uint64_t reconnects;               /* set by meta_watch.h: watches started after the first */
    int err;                           /* unless `up`: the last failure, as for on_down in meta_nodes.h */
    char why[KW_META_WHY_SIZE];        /* describes `err` */
};

struct kw_meta_client_options {
    const char *nodes; /* see cluster/topology/seeds.h */
    struct kw_meta_nodes_options connection;
    unsigned request_timeout_ms; /* 0: 5000 */
    /*
     * The hooks may be NULL. on_link runs with `up` set whenever a node becomes the current one, before commands are
     * resent to it. It runs once with `up` clear when all known nodes have failed; the client keeps retrying.
     */
    void (*on_link)(void *ctx, bool up, const struct kw_meta_client_status *status);
    void (*on_status)(void *ctx, const struct kw_meta_client_status *status); /* the status changed */
    /* Any push of the current node other than a heartbeat, borrowed for the call. */
    void (*on_push)(void *ctx, const struct kw_meta_push *push);
    void *ctx;
};

/* Copies the options and starts connecting. Returns 0, or KW_EINVALID if the address list is invalid. */
int kw_meta_client_new(struct kw_meta_client **out, uv_loop_t *loop, const struct kw_meta_client_options *opts);

const struct kw_meta_client_status *kw_meta_client_status(const struct kw_meta_client *client);
/* Returns the node that gets the commands, or NULL. It is valid until control returns to the loop. */
struct kw_meta_node *kw_meta_client_node(const struct kw_meta_client *client);

/*
 * Closes the client. Commands from kw_meta_client_send() fail before this returns. After that only `closed` (may be
 * NULL) runs, from the loop, once `client` is freed. If `farewell` is not NULL, the client takes ownership of that
 * command, and first sends it to the current node (best effort). Do not call it from a callback of the client.
 */
void kw_meta_client_close(struct kw_meta_client *client, const struct kw_str *farewell, void (*closed)(void *ctx),
                          void *ctx);

/* ---- KW_META_ANY_NODE and KW_META_SEQUENTIAL: commands run in order ---- */

/*
 * Receives 0 and one borrowed RESP value, or an error: KW_EUNREACHABLE (the command did not run), KW_ELINKLOST or
 * KW_ETIMEOUT (it may have run), or KW_ELIMIT (the reply is too large).
 */
typedef void kw_meta_client_reply_fn(void *ctx, int err, const char *reply, size_t len);

struct kw_meta_client_request {
    struct kw_str command; /* one RESP command; kw_meta_client_send() always takes ownership */
    int resp;              /* protocol of the reply: 2 or 3 */
    bool idempotent;       /* a read, or a write with a request ID: it is resent even if it may have run */
    bool internal;         /* concerns the current connection, so it is neither redirected nor subject to limits */
    unsigned timeout_ms;   /* including retries; 0: request_timeout_ms */
    unsigned block_ms;     /* KW_META_SEQUENTIAL: extra time for each reply to a blocking command */
    kw_meta_client_reply_fn *fn; /* may be NULL */
    void *ctx;
};

/*
 * Sends a command, or queues it while connecting. Returns 0 if `fn` will run, exactly once. Otherwise returns
 * KW_EUNREACHABLE (no node is reachable) or KW_ELIMIT (too many commands, or too large).
 */
int kw_meta_client_send(struct kw_meta_client *client, const struct kw_meta_client_request *request);

/* Sends an idempotent command with a RESP2 reply. `format` is as for kw_resp_command(). */
int kw_meta_client_command(struct kw_meta_client *client, kw_meta_client_reply_fn *fn, void *ctx, const char *format,
                           ...) KW_PRINTF(4, 5);

/* ---- KW_META_LEADER: replies arrive in any order ---- */

struct kw_meta_client_call_request {
    const struct kw_arg *argv; /* borrowed for the call */
    size_t argc;
    const char *user; /* borrowed for the call; the ACL user to act as; NULL: an administrator */
    int resp;         /* protocol of the reply: 2 or 3 */
    /* After this time without a reply, the call fails with -NOQUORUM (it did not run) or -INDOUBT. */
    unsigned timeout_ms;
    size_t wait_at;    /* index of the argument with an additional wait in ms; 0: none */
    bool grants;       /* acquires a lock, which is released if the reply cannot be delivered */
    bool at_most_once; /* the service does not deduplicate it, so it fails with -INDOUBT instead of being resent */
    /*
     * Runs once, asynchronously, with the borrowed RESP reply. Returns false if it could not deliver the reply. Never
     * runs after kw_meta_client_cancel() or kw_meta_client_close(). May be NULL.
     */
    bool (*fn)(void *ctx, const char *reply, size_t len);
    void *ctx;
};

/* Sends a command as soon as there is a leader. The call is valid until `fn` runs or kw_meta_client_cancel(). */
struct kw_meta_call *kw_meta_client_call(struct kw_meta_client *client,
                                         const struct kw_meta_client_call_request *request);

/* Cancels a call. Stops its wait, and releases the lock if it was granted concurrently. */
void kw_meta_client_cancel(struct kw_meta_client *client, struct kw_meta_call *call);
/* Makes the pending calls time out within `timeout_ms`. */
void kw_meta_client_limit_calls(struct kw_meta_client *client, unsigned timeout_ms);
/* Returns true until the service has acknowledged every cancellation. */
bool kw_meta_client_is_canceling(const struct kw_meta_client *client);

struct kw_meta_client_events {
    /* Gets a lock's name and "<event> <token> <owner>", where the event is granted, released, expired or lost. */
    void (*on_event)(void *ctx, const struct kw_arg *name, const struct kw_arg *text);
    /* Reports that a leader has confirmed the subscription, or that it has ended. Events in between are missed. */
    void (*on_subscription)(void *ctx, bool is_active);
};

/* Subscribes to the events of all locks, and does so again with each new leader. Borrows `events`. */
void kw_meta_client_subscribe(struct kw_meta_client *client, const struct kw_meta_client_events *events, void *ctx);
