/*
 * One connection to one metadata node, used by both meta_client.h and leader_client.h. It resolves, connects,
 * authenticates, rejects an empty service, and splits the input into replies and parsed pushes. The owner decides on
 * deadlines and reconnects. Loop thread, except for the guard policy.
 */
#ifndef KW_RAFT_CLIENT_META_LINK_H
#define KW_RAFT_CLIENT_META_LINK_H

#include <stdbool.h>
#include <stddef.h>
#include <uv.h>

#include "raft/client/meta_frame.h"
#include "raft/client/meta_nodes.h"

/*
 * The guard keeps a process away from an empty metadata service that has replaced a lost one. Such a service would
 * grant locks that are still held, and would report that there are no users, key families or settings.
 *
 * Every connection sends KEYWAY INITIALIZED in its greeting, and treats an empty node as unreachable. A node cannot
 * lose its data without a restart, so one check per connection is enough.
 */
enum kw_meta_guard {
    KW_META_GUARD_OFF,       /* an empty service is acceptable; the default */
    KW_META_GUARD_UNDECIDED, /* reject it for now, but do not report an outage */
    KW_META_GUARD_ON,        /* reject it */
};

/* Sets the policy for all future connections of the process. Any thread. */
void kw_meta_guard_set(enum kw_meta_guard guard);
enum kw_meta_guard kw_meta_guard_get(void);

struct kw_meta_link;

/* All arguments are borrowed for the call. After on_rejected or on_end, the owner must close the link. */
struct kw_meta_link_hooks {
    /* The greeting has been sent. The owner may pipeline commands, and gets their replies only if it succeeds. */
    void (*on_open)(void *ctx);
    /* The greeting failed with this RESP error: that of HELLO, or if `by_guard`, that of KEYWAY INITIALIZED. */
    void (*on_rejected)(void *ctx, const char *reply, size_t len, bool by_guard);
    /* `reply` is NULL if it exceeded KW_META_CLIENT_REPLY_MAX and was skipped. */
    void (*on_reply)(void *ctx, const char *reply, size_t len);
    void (*on_push)(void *ctx, const struct kw_meta_push *push);
    void (*on_end)(void *ctx, int err, const char *why);
};

/*
 * Starts to connect. `secret` (NULL: none) and `hooks` are borrowed until the link is closed. `attempt` selects among
 * the addresses of a hostname. Hooks never run inline.
 */
struct kw_meta_link *kw_meta_link_open(uv_loop_t *loop, const struct kw_meta_node *node, const char *secret,
                                       unsigned attempt, const struct kw_meta_link_hooks *hooks, void *ctx);

/* Sends a copy of the bytes. Returns 0, KW_ELIMIT (the node is not reading) or KW_EUNREACHABLE (not open). */
int kw_meta_link_send(struct kw_meta_link *link, const void *bytes, size_t len);

/* Writes the local address of the connection without the port, or "" if it is unknown. */
void kw_meta_link_local_host(const struct kw_meta_link *link, char *out, size_t size);

/* Closes and frees the link. No more hooks run, and unsent bytes are dropped. */
void kw_meta_link_close(struct kw_meta_link *link);

#endif
