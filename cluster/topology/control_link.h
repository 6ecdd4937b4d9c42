/*
 * Control link: one connection to one node for the few commands by which the
 * cluster is watched and steered (never for clients' traffic). It connects by
 * itself, authenticates, checks with PING that the node really answers, and
 * after a loss connects again with capped backoff until it is closed. A name
 * that is not resolved any more is no loss: the address that it had serves on.
 *
 * hiredis formats and parses; base/net connects. (hiredis 0.14's async layer has
 * no TLS, resolves names in the calling thread, has no connect deadline, and its
 * libuv adapter ignores poll errors, so that a refused connection may never be
 * reported.) Everything runs on the thread of the loop.
 */
#ifndef KW_CLUSTER_TOPOLOGY_CONTROL_LINK_H
#define KW_CLUSTER_TOPOLOGY_CONTROL_LINK_H

#include <stdbool.h>
#include <stddef.h>
#include <uv.h>

#include "base/tls/tls.h"

struct kw_control_link;
struct redisReply;

/* Credentials; read anew at each connect. NULL or "" password: no AUTH. NULL or "" user: the default user. */
struct kw_control_link_auth {
    const char *user;
    const char *password;
    unsigned generation; /* increment it after a change: connected links then send AUTH before their next command */
};

/* Why a link last went down. */
enum kw_control_link_failure {
    KW_LINK_LOST,     /* no connection could be made, or an established one ended */
    KW_LINK_NO_REPLY, /* the peer accepted the connection, but closed it or timed out without a reply */
    KW_LINK_REJECTED, /* the peer is alive: it replied with an error, or the TLS handshake failed */
};

/*
 * A reply, borrowed for the length of the call; NULL when the link was lost
 * or closed first (then the command may have run).
 */
typedef void kw_control_link_reply_fn(void *ctx, const struct redisReply *reply);

struct kw_control_link_options {
    const char *host; /* name or address; copied */
    unsigned port;
    enum kw_tls_peer peer;                   /* what is there, which decides about TLS; 0: a Redis node */
    const struct kw_control_link_auth *auth; /* borrowed as long as the link lives; may be NULL */
    unsigned connect_timeout_ms;             /* resolve, connect, AUTH and PING together; 0: 500 */
    unsigned command_timeout_ms;             /* per command; 0: 1000. A command without reply in time ends the link */
    bool any_reply;           /* a node that wants a password, and is given none or a wrong one, is up too */
    size_t reply_max;         /* bytes of one reply; 0: 8 MiB. A larger one ends the link */
    void (*on_up)(void *ctx); /* may be NULL, as may on_down */
    /* Lost (`was_up`) or an attempt failed. `why` is for people. The next attempt is already planned. */
    void (*on_down)(void *ctx, int err, const char *why, bool was_up);
    void *ctx;
};

/* Makes a link; the first attempt starts with the next turn of the loop. Callbacks never run inline. */
struct kw_control_link *kw_control_link_new(uv_loop_t *loop, const struct kw_control_link_options *opts);

/*
 * Sends a command. Returns 0, and `fn` (which may be NULL) runs exactly once, later. It never runs after
 * KW_EUNREACHABLE (the link is not up), KW_ELIMIT (too many commands are in flight) or KW_ENOMEM.
 */
int kw_control_link_command(struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx, int argc,
                            const char **argv, const size_t *argv_len);

/*
 * Between `true` and `false` commands are gathered, and leave in one write. So the node does them one after the other:
 * what belongs together and fits into one packet (1,400 bytes) is not interrupted by another client.
 */
void kw_control_link_gather(struct kw_control_link *link, bool on);

/*
 * The address that the link is connected to, in numbers and without the port; while it is not up, the one that it had
 * last; "" before the first. Valid until the next call.
 */
const char *kw_control_link_address(const struct kw_control_link *link);

/* Classifies the failure that on_down reported last. */
enum kw_control_link_failure kw_control_link_failure(const struct kw_control_link *link);

/* True from on_up to on_down. */
bool kw_control_link_is_up(const struct kw_control_link *link);

/*
 * Closes for good. Commands under way get NULL before this returns; on_down
 * is not called. `closed` (may be NULL) runs from the loop when the link's
 * memory is gone.
 */
void kw_control_link_close(struct kw_control_link *link, void (*closed)(void *ctx), void *ctx);

#endif
