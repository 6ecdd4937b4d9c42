/*
 * CLIENT TRACKING. A worker's tracking clients share a few links to each node, on which the node reports changes. The
 * worker knows which client has read which key, or wants which prefix, and passes each invalidation on. It may send a
 * client more invalidations than Redis would, but never fewer. If one may have been missed, because a link was lost or
 * a slot changed owner, it invalidates the client's entire cache. See docs/internals/clients.md.
 *
 * Worker thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/args.h"
#include "proxy/core/pipeline.h"

struct kw_command;
struct kw_link;
struct kw_node;
struct kw_peer_command;
struct kw_request;
struct kw_session;
struct kw_worker;

struct kw_tracking_options {
    bool bcast, optin, optout, noloop;
    uint64_t redirect;        /* client ID, or 0 */
    uint64_t redirect_proxy;  /* the first client ID of that client's proxy; 0: this proxy */
    unsigned redirect_worker; /* on this proxy: index of that client's worker */
    unsigned databases;       /* BCAST: a bit for each database in which the prefixes apply */
    struct kw_args prefixes;
};

/* Create and free worker->tracking. All sessions and links must be closed before it is freed. */
void kw_tracking_init(struct kw_worker *worker);
void kw_tracking_deinit(struct kw_worker *worker);

/*
 * Starts tracking, or changes its options, which it takes. Completes `req`, the session's only request, with OK once
 * the required nodes confirm, or with an error after request-timeout. It must be asynchronous.
 */
void kw_tracking_start(struct kw_session *session, struct kw_tracking_options *options, struct kw_request *req);
/* Continues the tracking that another process began, without REDIRECT. Invalidates the entire cache of the client. */
void kw_tracking_restore(struct kw_session *session, struct kw_tracking_options *options, enum kw_caching caching);
/* Returns the memory that the session's prefixes use. */
size_t kw_tracking_bytes(const struct kw_session *session);
/* Stops tracking. Also call it when the session closes. */
void kw_tracking_stop(struct kw_session *session);
/* Call after SELECT. The prefixes of a client with BCAST then apply to that database too. */
void kw_tracking_follow_database(struct kw_session *session);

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

/* Call before a script that may read undeclared keys. The client then gets all of the worker's invalidations. */
void kw_tracking_expect_any_key(struct kw_session *session);

/* The steps of a tracking client's request. See core/features.h. */
bool kw_tracking_reads_route(const struct kw_request *req, struct kw_node *node, struct kw_link **link);
int kw_tracking_reads_on_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);
void kw_tracking_reads_on_reply(struct kw_pipeline *pipeline, const struct kw_request *req);

/*
 * Call these before the request of a cross-slot command, or of a transaction without WATCH, is created. They may
 * enqueue a silent request, and use worker->planner.
 */
void kw_tracking_probe_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc);
void kw_tracking_probe_transaction(struct kw_session *session, struct kw_arg frames);

/* Returns true if the nodes must track the reads of the cross-slot transaction for `client`, which may be NULL. */
bool kw_tracking_reads_covers_steps(const struct kw_request *client);
/* Returns the link for such a step, borrowed, or NULL if it is not ready. */
struct kw_link *kw_tracking_reads_step_link(const struct kw_request *client, struct kw_node *node);

/*
 * Invalidates the caches of all tracking clients after slots change owner. The new owners did not track earlier reads.
 */
void kw_tracking_flush_all(struct kw_worker *worker);
/* Does the same after the key families have changed, and tracks the new stored names of the prefixes. */
void kw_tracking_rename_all(struct kw_worker *worker);
/* Returns true if any client of the worker has tracking on. */
bool kw_tracking_has_clients(const struct kw_worker *worker);
/* Opens and closes links as needed, and checks deadlines. Call it about ten times per second. */
void kw_tracking_tick(struct kw_worker *worker);

/* Removes the session as a REDIRECT target for other clients' invalidations, if it is one. */
void kw_tracking_redirect_remove_target(struct kw_session *session);
bool kw_tracking_redirect_is_target(const struct kw_session *session);

/* Delivers another proxy's invalidations to the REDIRECT targets on this one. See redirect.c. */
extern const struct kw_peer_command kw_tracking_invalidate_command;
