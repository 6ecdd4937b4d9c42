/*
 * WATCH: optimistic locking lives at the node, in the connection that watched.
 * The client keeps that private link from its first WATCH to EXEC, UNWATCH,
 * DISCARD, RESET or its end. A transaction without WATCH uses the shared links.
 *
 * When the link is lost, or the slot moves away, nobody can say whether the
 * keys were changed: EXEC then answers nil, as if they were.
 */
#ifndef KW_PROXY_REQUEST_WATCH_H
#define KW_PROXY_REQUEST_WATCH_H

#include <stdbool.h>

struct kw_link;
struct kw_request;
struct kw_pipeline;
struct kw_watch_set;
struct kw_worker;

/* The slot of what is watched, or -1. */
int kw_watch_slot(const struct kw_pipeline *pipeline);

/* The link on which something is watched, or NULL. */
struct kw_link *kw_watch_link(const struct kw_pipeline *pipeline);

/* True when the client watches something, even if the link was lost since. */
bool kw_watch_holds(const struct kw_pipeline *pipeline);
/* Returns true if the client's watches are in a set, which only a cross-slot EXEC can check. */
bool kw_watch_spans_slots(const struct kw_pipeline *pipeline);
/* True when EXEC can only answer nil. */
bool kw_watch_is_lost(const struct kw_pipeline *pipeline);

/* Moves the client's watches into a set, and returns it. pipeline->rare must exist. The pipeline owns the set. */
struct kw_watch_set *kw_watch_widen(struct kw_pipeline *pipeline);
/* Likewise, but the caller owns the set. Returns NULL if the client watches nothing. */
struct kw_watch_set *kw_watch_take_set(struct kw_pipeline *pipeline);

/* Ends what the client watches; the link goes back to the pool. */
void kw_watch_release(struct kw_pipeline *pipeline);

/* The reply to WATCH, or to the EXEC that follows it, has come on `link`: keeps it, or gives it back. */
void kw_watch_answered(struct kw_request *req, struct kw_link *link);

/* EXEC cannot be sent to where the keys are watched: it is answered with nil. Frees the request. */
void kw_watch_exec_failed(struct kw_worker *worker, struct kw_request *req);
/* Makes nil the request's reply. */
void kw_watch_reply_nil(struct kw_worker *worker, struct kw_request *req);

/* The EXEC of a transaction with something watched (and not WATCH itself). */
bool kw_watch_is_exec(const struct kw_request *req);

#endif
