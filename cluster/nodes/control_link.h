/*
 * A control link is a connection to one node for monitoring and administration, never for client traffic. It connects,
 * authenticates, verifies the node with PING, and reconnects with capped exponential backoff until it is closed. If a
 * host name stops resolving, the last known address is used.
 *
 * hiredis formats and parses, and base/net connects. The async layer of hiredis 0.14 is unsuitable: it has no TLS or
 * connect timeout, resolves names synchronously, and its libuv adapter ignores poll errors, so a refused connection may
 * never be reported. Everything runs on the event loop's thread.
 */
#pragma once

#include <uv.h>

#include "base/tls/tls.h"

struct kw_control_link;
struct redisReply;

/* Credentials, reread on each connect. An empty or NULL password skips AUTH; such a user means the default user. */
struct kw_control_link_auth {
    const char *user;
    const char *password;
    unsigned generation; /* increment it after a change: connected links then send AUTH before their next command */
};

/* Why a link last went down. */
enum kw_control_link_failure {
    KW_LINK_LOST,     /* the connection could not be opened, or was lost */
    KW_LINK_NO_REPLY, /* the peer accepted the connection, but closed it or timed out without a reply */
    KW_LINK_REJECTED, /* the peer is alive: it replied with an error, or the TLS handshake failed */
};

/* Receives a reply, borrowed for the call. It is NULL if the link was lost or closed; the command may have run. */
typedef void kw_control_link_reply_fn(void *ctx, const struct redisReply *reply);

struct kw_control_link_options {
    const char *host; /* name or address; copied */
    unsigned port;
    enum kw_tls_peer peer;                   /* peer type, which selects the TLS settings; 0 is a Redis node */
    const struct kw_control_link_auth *auth; /* borrowed for the life of the link; may be NULL */
    unsigned connect_timeout_ms;             /* covers resolve, connect, AUTH and PING; default 500 */
    unsigned redial_ms;          /* limits the backoff while no connection can be opened; 0: no extra limit */
    unsigned command_timeout_ms; /* default 1000; a timeout drops the connection */
    bool any_reply;              /* treat the node as up even if it rejects the credentials */
    bool moves_keys;             /* for a slot migration or a family change; see link_faults.h */
    size_t reply_max;            /* bytes per reply (default 8 MiB); a larger reply drops the connection */
    void (*on_up)(void *ctx);    /* may be NULL, as may on_down */
    /* The connection was lost (`was_up`) or an attempt failed. `why` is for logs. A retry is already scheduled. */
    void (*on_down)(void *ctx, int err, const char *why, bool was_up);
    void *ctx;
};

/* Creates a link, which starts connecting on the next loop iteration. Callbacks never run inline. */
struct kw_control_link *kw_control_link_new(uv_loop_t *loop, const struct kw_control_link_options *opts);

/*
 * Sends a command. Returns 0, and `fn` (which may be NULL) runs exactly once, later. It never runs after
 * KW_EUNREACHABLE (the link is not up), KW_ELIMIT (too many commands are in flight) or KW_ENOMEM.
 */
int kw_control_link_command(struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx, int argc,
                            const char **argv, const size_t *argv_len);

/*
 * Corks or uncorks the link. Commands sent while it is corked go out in one write. If they fit in one packet (1,400
 * bytes), the node runs them without interleaving other clients' commands.
 */
void kw_control_link_cork(struct kw_control_link *link, bool on);

/* A condition under which output may leave this process. */
struct kw_control_link_gate {
    bool (*is_open)(const void *ctx); /* NULL: always */
    const void *ctx;                  /* borrowed for the life of the link */
};

/*
 * Sets the gate for output that waits in this process, because the link is corked or its socket is full. If the gate
 * has closed in the meantime, that output is discarded, and the connection is lost.
 */
void kw_control_link_set_gate(struct kw_control_link *link, struct kw_control_link_gate gate);

/* Changes the options `command_timeout_ms`, for commands that are sent from now on, and `reply_max`. */
void kw_control_link_set_limits(struct kw_control_link *link, unsigned command_timeout_ms, size_t reply_max);

/* Returns the current or last numeric peer address, without the port, or "" if none. Valid until the next call. */
const char *kw_control_link_address(const struct kw_control_link *link);

/* Classifies the failure that on_down reported last. */
enum kw_control_link_failure kw_control_link_failure(const struct kw_control_link *link);

/* True from on_up to on_down. */
bool kw_control_link_is_up(const struct kw_control_link *link);

/* Returns the socket, which is borrowed until the event loop runs again, or -1 unless the link is up. */
int kw_control_link_fd(const struct kw_control_link *link);

/*
 * Leaves all further input of the current connection to the caller, who reads it from kw_control_link_fd(). The link
 * must be up, with no command in flight. It no longer notices a lost connection, so it can only be closed afterward.
 */
void kw_control_link_stop_reading(struct kw_control_link *link);

/*
 * Closes the link permanently. Pending commands receive NULL before this returns, and on_down is not called. `closed`
 * (may be NULL) runs from the loop after the link is freed.
 */
void kw_control_link_close(struct kw_control_link *link, void (*closed)(void *ctx), void *ctx);
/* Sets `*link` to NULL, and then closes the link, if there was one. */
void kw_control_link_drop(struct kw_control_link **link);
