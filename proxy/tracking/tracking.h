/*
 * CLIENT TRACKING. A node remembers which keys each *connection* has read. So a tracking client has its own link to
 * every node that it uses, and all its commands go there. Invalidations come back in one of two ways:
 *
 *   RESP3                      on the same link as the replies
 *   RESP2, or with REDIRECT    on a second link; the first one uses the client's protocol
 *
 * Whenever an invalidation may have been missed, because a link was lost or a slot has another owner, the client is
 * told to forget all keys.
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

/* A worker's share of CLIENT TRACKING. Starts as all zeros. */
struct kw_tracking_state {
    LIST_HEAD(, kw_tracker) trackers; /* list; the sessions own them */
    struct kw_session **targets;      /* owned array of the clients that receive redirected invalidations */
    size_t target_count;
};

struct kw_tracking_options {
    bool bcast, optin, optout, noloop;
    uint64_t redirect;        /* client id; 0: none */
    unsigned redirect_worker; /* index of that client's worker */
    struct kw_args prefixes;
};

/* Starts tracking, or adds prefixes. Takes ownership of the options. The session must have no requests in flight. */
void kw_tracking_start(struct kw_session *session, struct kw_tracking_options *options);
/*
 * Replies OK to `req` when the necessary nodes have confirmed, or an error after request-timeout. `req` must be
 * asynchronous.
 */
void kw_tracking_confirm(struct kw_session *session, struct kw_request *req);
/* Ends tracking. Call it at the end of the session too. */
void kw_tracking_stop(struct kw_session *session);
/* The client has changed its protocol. It must have no requests in flight. */
void kw_tracking_protocol(struct kw_session *session);

/* The present options; NULL when the client does not track. */
const struct kw_tracking_options *kw_tracking_options(const struct kw_session *session);
/* Whether the client named by REDIRECT is gone. */
bool kw_tracking_is_broken(const struct kw_session *session);

/* CLIENT CACHING, which is valid for the next command or transaction. */
void kw_tracking_caching(struct kw_session *session, enum kw_caching caching);
/*
 * Call it before each command. It applies what CLIENT CACHING said to this command, and forgets it unless this is
 * another CLIENT command.
 */
void kw_tracking_next_command(struct kw_session *session, const struct kw_command *cmd);

/* The session's own link to the node; NULL while it is not ready. */
struct kw_link *kw_tracking_link(struct kw_session *session, struct kw_node *node);

/*
 * Sends an invalidation for keys whose reads no node has tracked. `frame` is a RESP3 push with stored key names. It
 * does nothing in BCAST mode, which does not depend on reads.
 */
void kw_tracking_invalidate(struct kw_session *session, const char *frame, size_t len);

/*
 * Tells all tracking clients to forget everything, because slots have other owners. These did not record which keys the
 * clients had read.
 */
void kw_tracking_flush_all(struct kw_worker *worker);
/* Opens missing links to primaries, and closes those to nodes without slots. */
void kw_tracking_tick(struct kw_worker *worker);

/* Makes this session a possible receiver of other clients' invalidations (REDIRECT), and ends that. */
void kw_tracking_make_target(struct kw_session *session);
void kw_tracking_leave_target(struct kw_session *session);

/*
 * forward.c: sends `frame`, an invalidation in RESP3, to the client `id`. The frame is copied. When there is no such
 * client, `gone` runs on the sender's worker with the sender's session, if that still exists.
 */
void kw_tracking_forward(struct kw_session *from, unsigned worker, uint64_t id, const char *frame, size_t len,
                         void (*gone)(void *session));

#endif
