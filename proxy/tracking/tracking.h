/*
 * CLIENT TRACKING. A node tracks the keys that each *connection* has read, so a tracking client has a dedicated link to
 * every node that it uses, which carries all its commands. Invalidations arrive in one of two ways:
 *
 *   RESP3                      on the same link as the replies
 *   RESP2, or with REDIRECT    on a second link; the first one uses the client's protocol
 *
 * If an invalidation may have been missed, because a link was lost or a slot changed owner, the proxy invalidates the
 * client's entire cache.
 */
#ifndef KW_PROXY_TRACKING_TRACKING_H
#define KW_PROXY_TRACKING_TRACKING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

#include "base/arg.h"
#include "base/str.h"
#include "proxy/core/pipeline.h"

struct kw_command;
struct kw_link;
struct kw_node;
struct kw_request;
struct kw_session;
struct kw_worker;

/* Per-worker CLIENT TRACKING state. Zero-initialize it. */
struct kw_tracking_state {
    LIST_HEAD(, kw_tracker) trackers; /* owned by their sessions */
    struct kw_session **targets;      /* owned array of the clients that receive redirected invalidations */
    size_t target_count;
};

struct kw_tracking_options {
    bool bcast, optin, optout, noloop;
    uint64_t redirect;        /* client ID, or 0 */
    unsigned redirect_worker; /* index of that client's worker */
    struct kw_args prefixes;
};

/* Starts tracking, or adds prefixes. Takes ownership of the options. The session must have no requests in flight. */
void kw_tracking_start(struct kw_session *session, struct kw_tracking_options *options);
/* Completes the asynchronous `req` with OK once the required nodes confirm, or with an error after request-timeout. */
void kw_tracking_confirm(struct kw_session *session, struct kw_request *req);
/* Continues the tracking that another process began, without REDIRECT. Invalidates the entire cache of the client. */
void kw_tracking_restore(struct kw_session *session, struct kw_tracking_options *options, enum kw_caching caching);
/* Stops tracking. Also call it when the session closes. */
void kw_tracking_stop(struct kw_session *session);
/* Adapts the links after the client has switched protocols. The session must have no requests in flight. */
void kw_tracking_switch_protocol(struct kw_session *session);

/* Returns the current options, or NULL if tracking is off. */
const struct kw_tracking_options *kw_tracking_options(const struct kw_session *session);
/* Returns true if the REDIRECT target has disconnected. */
bool kw_tracking_is_broken(const struct kw_session *session);

/* Records CLIENT CACHING, which applies to the next command or transaction. */
void kw_tracking_set_caching(struct kw_session *session, enum kw_caching caching);
enum kw_caching kw_tracking_pending_caching(const struct kw_session *session);
/*
 * Applies a pending CLIENT CACHING to `cmd`, and clears it unless `cmd` is a CLIENT command. Call before each command.
 */
void kw_tracking_next_command(struct kw_session *session, const struct kw_command *cmd);

/* Returns the session's dedicated link to the node, or NULL if it is not ready. */
struct kw_link *kw_tracking_link(struct kw_session *session, struct kw_node *node);

/*
 * Sends an invalidation for keys whose reads no node has tracked. `frame` is a RESP3 push with stored key names. It
 * does nothing in BCAST mode, which does not depend on reads.
 */
void kw_tracking_invalidate(struct kw_session *session, const char *frame, size_t len);

/*
 * Invalidates the caches of all tracking clients after slots change owner. The new owners did not track earlier reads.
 */
void kw_tracking_flush_all(struct kw_worker *worker);
/* Does the same after the key families have changed, and tracks the new stored names of the prefixes. */
void kw_tracking_rename_all(struct kw_worker *worker);
/* Opens missing links to primaries, and closes links to nodes without slots. */
void kw_tracking_tick(struct kw_worker *worker);

/* Adds or removes the session as a REDIRECT target for other clients' invalidations. */
void kw_tracking_add_target(struct kw_session *session);
void kw_tracking_remove_target(struct kw_session *session);
bool kw_tracking_is_target(const struct kw_session *session);

/*
 * forward.c: sends a copy of `frame`, a RESP3 invalidation, to client `id`. If there is no such client, calls
 * `on_target_gone` on the sender's worker with the sender's session, if that still exists.
 */
void kw_tracking_forward(struct kw_session *from, unsigned worker, uint64_t id, const char *frame, size_t len,
                         void (*on_target_gone)(void *session));

#endif
