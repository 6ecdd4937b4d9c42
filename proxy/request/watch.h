/*
 * WATCH state belongs to a connection on the node, so the client keeps a private link from its first WATCH until EXEC,
 * UNWATCH, DISCARD, RESET or disconnect. Transactions without WATCH use the shared links.
 *
 * If the link is lost or the slot migrates, the keys may have changed, so EXEC returns nil.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_watch_set;

/* Returns the slot of the watched keys, or -1. */
int kw_watch_slot(const struct kw_pipeline *pipeline);

/* Returns the link that watches the keys, or NULL. */
struct kw_link *kw_watch_link(const struct kw_pipeline *pipeline);

/* Returns true if the client is watching keys, even if the link has been lost. */
bool kw_watch_is_active(const struct kw_pipeline *pipeline);
/* Returns true if the client's watches are in a set, which only a cross-slot EXEC can check. */
bool kw_watch_spans_slots(const struct kw_pipeline *pipeline);
/* Returns true if the client watches keys in either way. */
bool kw_watch_is_open(const struct kw_pipeline *pipeline);
/* Returns true if EXEC must return nil. */
bool kw_watch_is_lost(const struct kw_pipeline *pipeline);

/* Moves the client's watches into a set, and returns it. pipeline->cold must exist. The pipeline owns the set. */
struct kw_watch_set *kw_watch_widen(struct kw_pipeline *pipeline);
/* Likewise, but the caller owns the set. Returns NULL if the client watches nothing. */
struct kw_watch_set *kw_watch_take_set(struct kw_pipeline *pipeline);
/* Undoes that for an EXEC that is withdrawn before it has checked the set, and clears `*set`. */
void kw_watch_give_back(struct kw_pipeline *pipeline, struct kw_watch_set **set);

/* Clears the client's watches and returns the link to the pool. */
void kw_watch_release(struct kw_pipeline *pipeline);

/* Keeps or releases `link` after the reply to WATCH or to its EXEC. */
void kw_watch_on_reply(struct kw_request *req, struct kw_link *link);

/* Ends the watches and sets the reply of an EXEC to nil, because the watching link is gone. */
void kw_watch_exec_failed(struct kw_worker *worker, struct kw_request *req);
/* Sets the request's reply to nil. */
void kw_watch_reply_nil(struct kw_worker *worker, struct kw_request *req);

/* Returns true for the EXEC of a transaction with watched keys. */
bool kw_watch_is_exec(const struct kw_request *req);
