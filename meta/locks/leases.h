/*
 * Lease expiry for locks. The replicated state has no clock (meta/locks/state/lock.h), so every metadata node records
 * on its monotonic clock when it applied the last renewal of each claim and session. The leader expires them with a
 * record that is conditional on that renewal's version.
 *
 * A holder measures its lease from when it sent the request, which is before any node applied it. A lock is therefore
 * never reassigned while its holder may rely on it. A new leader restarts every lease, so that holders can reconnect.
 *
 * Only the leader knows the waiting clients. After a leader change, a waiter keeps its position if it retries within
 * KW_LEASES_GRACE_MS, and otherwise leaves the queue. Loop thread only.
 */
#pragma once

#include <uv.h>

#include "meta/locks/state/lock.h"

struct kw_leases;
struct kw_raft_node;

enum { KW_LEASES_GRACE_MS = 2000 };

/*
 * `raft_node` is borrowed. Installs its lock event listener, and forwards all events to `listener` (may be NULL), which
 * runs in the middle of a state change.
 */
struct kw_leases *kw_leases_new(uv_loop_t *loop, struct kw_raft_node *raft_node, kw_lock_event_fn *listener, void *ctx);

/* Call this after entries were applied or the role changed. */
void kw_leases_update(struct kw_leases *leases, bool leader);

/*
 * Calls `done` once, from kw_leases_update(), when claim `id` stops waiting. With code 0, the state shows whether it
 * was granted. The errors are KW_ECONFLICT (superseded by a request of the same owner), KW_EINDOUBT (leadership was
 * lost) and KW_ECLOSED. Call this from a Raft node callback. The claim may already have been granted.
 */
typedef void kw_leases_done(void *ctx, int code);
void kw_leases_await(struct kw_leases *leases, uint64_t id, kw_leases_done *done, void *ctx);
/*
 * Cancels the wait with that `ctx`, so that `done` never runs. Returns true if the caller should abandon the claims, or
 * false if another request has superseded the wait.
 */
bool kw_leases_cancel_wait(struct kw_leases *leases, uint64_t id, const void *ctx);
/* Gives up the claim and its siblings after `ms`, unless the claim changes first. A wait ends unless a client is
 * waiting for it here. A grant is withdrawn only if it is still provisional. */
void kw_leases_abandon(struct kw_leases *leases, uint64_t id, uint64_t ms);

/* Returns the number of deadlines, including stale ones. For tests. */
size_t kw_leases_count(const struct kw_leases *leases);

/* Fails all waits with KW_ECLOSED. The memory is freed from the loop. */
void kw_leases_close(struct kw_leases *leases);
