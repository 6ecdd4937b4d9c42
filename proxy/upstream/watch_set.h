/*
 * WATCH for keys on several nodes. The set has private links to each node, on which that node tracks changes. A key's
 * watch is lost if its link is, if the node rejects WATCH, or if the key moves or is renamed. The set then counts as
 * changed, unless the watch is renewed (request/watch/watch_renewal.h). Worker thread only.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

struct kw_internal_call;
struct kw_watch_set;

/* Called when the nodes have replied, from a link's read handler or at once. It must not send anything. */
typedef void kw_watch_set_fn(void *ctx, bool unchanged);

/* `resp` is the protocol of its links. */
struct kw_watch_set *kw_watch_set_new(struct kw_worker *worker, int resp);

/* Returns the links to their pools. A pending callback is still called. `set` may be NULL. */
void kw_watch_set_free(struct kw_watch_set *set);

/* For a read without locks: sends WATCH for the key and for `companion` in the same slot, on one of several links. */
void kw_watch_set_add_read(struct kw_watch_set *set, const struct kw_arg *key, const struct kw_arg *companion);

/* Adds a key of a client's WATCH. Call kw_watch_set_establish() after the last one. */
void kw_watch_set_add(struct kw_watch_set *set, const struct kw_arg *key);

/* Takes over the private link that watches `keys`, which are bulk strings. `link` is NULL if their watch is lost. */
void kw_watch_set_adopt(struct kw_watch_set *set, struct kw_link *link, const struct kw_str *keys, bool were_missing);

/* Undoes that if one link watches all keys and they share a slot. Returns the link and sets `*slot`, or returns NULL.
 */
struct kw_link *kw_watch_set_take_link(struct kw_watch_set *set, int *slot);

/* Returns the set's newest link to the node, or NULL. A command on it runs after that link's WATCH commands. */
struct kw_link *kw_watch_set_link(const struct kw_watch_set *set, const struct kw_node *node);

/* Sends PING on the set's links to the node, apart from `except`. Returns the number of replies that `call` gets. */
unsigned kw_watch_set_ping(struct kw_watch_set *set, const struct kw_node *node, const struct kw_link *except,
                           struct kw_internal_call *call);

/*
 * Watches the added keys, and finds out which are missing. Retries for the request that began at `start_us` until
 * kw_watch_set_is_overdue(), and then calls `fn`. Only one callback can be pending.
 */
void kw_watch_set_establish(struct kw_watch_set *set, uint64_t start_us, kw_watch_set_fn *fn, void *ctx);

/* Returns true if no key is known to have changed, and each key whose watch is lost was missing. */
bool kw_watch_set_may_renew(const struct kw_watch_set *set);

/*
 * Like kw_watch_set_establish(), for the keys whose watch is lost. They count as unchanged if they are still missing,
 * and the nodes prove that they were not created after `since_us`.
 * Sends nothing before it returns. `fn` is called after a backoff, and may send if `unchanged` is true.
 */
void kw_watch_set_renew(struct kw_watch_set *set, uint64_t since_us, uint64_t start_us, kw_watch_set_fn *fn, void *ctx);

/* Checks whether any key has changed, with an empty transaction on each link. That ends the watching. */
void kw_watch_set_validate(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx);

/* Records that the caller has sent EXEC on a link of the set. `is_conflict` is true if it has returned nil. */
void kw_watch_set_note_exec(struct kw_watch_set *set, bool is_conflict);

/* Appends the stored names as bulk strings. Returns true if all keys were missing, and none is known to have changed.
 */
bool kw_watch_set_append_names(const struct kw_watch_set *set, struct kw_str *out);

/* Returns the memory that its keys use. `set` may be NULL. */
size_t kw_watch_set_bytes(const struct kw_watch_set *set);

/* Returns true if the set is already known to have changed, or a watch is lost. */
bool kw_watch_set_has_changed(const struct kw_watch_set *set);

/* Returns true if a WATCH or EXEC that began at `start_us` must stop retrying, so that it does not time out. */
bool kw_watch_set_is_overdue(struct kw_worker *worker, uint64_t start_us);

/* Returns a private link to its pool, after sending UNWATCH if `is_watching` is true. */
void kw_watch_set_return_link(struct kw_link *link, bool is_watching);
