/*
 * Keeps a process away from an empty metadata service that has replaced a lost one. Such a service would grant locks
 * that are still held, and would report that there are no users, key families or settings.
 *
 * Every connection sends KEYWAY INITIALIZED in its greeting, and treats an empty node as unreachable. A node cannot
 * lose its data without a restart, so one check per connection is enough. The policy applies to all connections of the
 * process. Any thread.
 */
#ifndef KW_RAFT_CLIENT_META_GUARD_H
#define KW_RAFT_CLIENT_META_GUARD_H

#include <stdbool.h>
#include <stddef.h>

enum kw_meta_guard {
    KW_META_GUARD_OFF,       /* an empty service is acceptable; the default */
    KW_META_GUARD_UNDECIDED, /* reject it for now, but do not report an outage */
    KW_META_GUARD_ON,        /* reject it */
};

/* Sets the policy for future connections. */
void kw_meta_guard_set(enum kw_meta_guard guard);
enum kw_meta_guard kw_meta_guard_get(void);

/* Returns true if this RESP reply to KEYWAY INITIALIZED rules the node out. An older node without the command passes.
 */
bool kw_meta_guard_rejects(const char *reply, size_t len);

#endif
