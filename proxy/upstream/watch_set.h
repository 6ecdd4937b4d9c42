/*
 * WATCH for keys on several nodes. The set has private links to each node, on which that node tracks changes. It
 * counts as changed if a link is lost, a node rejects a WATCH, or a watched key moves or is renamed. Worker thread
 * only.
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

/*
 * Sends WATCH for the key, and for `companion` in the same slot unless that is NULL. Only keys with companions are
 * spread over several links to one node.
 */
void kw_watch_set_add(struct kw_watch_set *set, const struct kw_arg *key, const struct kw_arg *companion);

/* Takes over a private link that is already watching `keys`, which are bulk strings, in `slot`. */
void kw_watch_set_adopt(struct kw_watch_set *set, struct kw_link *link, unsigned slot, const struct kw_str *keys);

/* Returns the set's newest link to the node, or NULL. A command on it runs after that link's WATCH commands. */
struct kw_link *kw_watch_set_link(const struct kw_watch_set *set, const struct kw_node *node);

/* Sends PING on the set's links to the node, apart from `except`. Returns the number of replies that `call` gets. */
unsigned kw_watch_set_ping(struct kw_watch_set *set, const struct kw_node *node, const struct kw_link *except,
                           struct kw_internal_call *call);

/* Calls `fn` when all WATCH commands have returned. Only one callback can be pending. */
void kw_watch_set_wait(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx);

/* Checks whether any key has changed, with an empty transaction on each link. That ends the watching. */
void kw_watch_set_validate(struct kw_watch_set *set, kw_watch_set_fn *fn, void *ctx);

/* Exchanges `*names` with the text that the set keeps for its owner, which is empty at first. */
void kw_watch_set_swap_names(struct kw_watch_set *set, struct kw_str *names);

/* Returns true if the set is already known to have changed. */
bool kw_watch_set_has_changed(const struct kw_watch_set *set);

/* Returns a private link to its pool, after sending UNWATCH if `is_watching` is true. */
void kw_watch_return_link(struct kw_link *link, bool is_watching);
