/*
 * WATCH state belongs to a connection on the node, so the client keeps a private link from its first WATCH until EXEC,
 * UNWATCH, DISCARD, RESET or disconnect. Transactions without WATCH use the shared links.
 *
 * A watch is lost if its link is, if its key moves or is renamed, or if the node rejects EXEC. The key may then have
 * changed, so EXEC returns nil, unless the watch can be renewed (watch_renewal.h).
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
/* Returns true if EXEC must renew a watch or return nil. */
bool kw_watch_is_lost(const struct kw_pipeline *pipeline);
/* Returns true if the client watches keys, and nothing that is known rules out a renewal. */
bool kw_watch_may_renew(const struct kw_pipeline *pipeline);
/* Appends the stored names of the watched keys as bulk strings. Returns true if all of those keys were missing. */
bool kw_watch_append_names(const struct kw_pipeline *pipeline, struct kw_str *out);

/* Moves the client's watches into a set, and returns it. pipeline->cold must exist. The pipeline owns the set. */
struct kw_watch_set *kw_watch_widen(struct kw_pipeline *pipeline);
/* Likewise, but the caller owns the set. Returns NULL if the client watches nothing. */
struct kw_watch_set *kw_watch_take_set(struct kw_pipeline *pipeline);
/* Undoes that for an EXEC that has not run, and clears `*set`. */
void kw_watch_give_back(struct kw_pipeline *pipeline, struct kw_watch_set **set);
/* Moves the watches from the client's set back to one link, if they are intact and share a slot. */
void kw_watch_narrow(struct kw_pipeline *pipeline);
/* Takes its watching link away from a client, whose watches are then lost. The caller must return or close it. */
void kw_watch_lose(struct kw_link *link);

/* Clears the client's watches and returns the link to the pool. */
void kw_watch_release(struct kw_pipeline *pipeline);

/* Keeps or releases `link` after the reply to WATCH or to its EXEC. */
void kw_watch_on_reply(struct kw_request *req, struct kw_link *link);

/* Sets the request's reply to nil. */
void kw_watch_reply_nil(struct kw_worker *worker, struct kw_request *req);
