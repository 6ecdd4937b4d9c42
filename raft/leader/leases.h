/*
 * Time for locks. The replicated state has no clock (raft/state/lock.h); every metadata node notes when it saw the last
 * sign of life of each claim and session, by its monotonic clock. The leader ends those whose time is over, by a record
 * that names that sign of life.
 *
 * A holder measures its lease from the moment when it sent its request, which is earlier than any node can have applied
 * it: so no lock is given away while its holder may rely on it. A new leader gives every lease its full time anew, so
 * that its holder finds the way to it.
 *
 * Clients that wait are known to the leader alone. Who waits when leadership changes has some time to ask again
 * (KW_LEASES_RETURN_MS), and keeps its place then; the others leave the queue. Everything on the loop's thread.
 */
#ifndef KW_RAFT_LEADER_LEASES_H
#define KW_RAFT_LEADER_LEASES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

#include "raft/state/lock.h"

struct kw_leases;
struct kw_raft_node;

enum { KW_LEASES_RETURN_MS = 2000 };

/* `replica` is borrowed; its listener is taken. */
struct kw_leases *kw_leases_new(uv_loop_t *loop, struct kw_raft_node *raft_node);

/* To be called after entries were applied or the role changed. */
void kw_leases_update(struct kw_leases *leases, bool leader);

/*
 * Calls `done` once, from kw_leases_update, when the claim `id` no longer waits: code 0, and the state says whether it
 * holds the lock or is gone. KW_ECONFLICT: another request of the same owner took the wait over; KW_EINDOUBT:
 * leadership was lost; KW_ECLOSED. To be called from a callback of the replica; the claim may have been granted
 * already.
 */
typedef void kw_leases_done(void *ctx, int code);
void kw_leases_await(struct kw_leases *leases, uint64_t id, kw_leases_done *done, void *ctx);
/* The client that waits with that `ctx` has gone: `done` never runs. False: another request has taken its wait over;
 * otherwise the claims of the request are to be abandoned. */
bool kw_leases_leave(struct kw_leases *leases, uint64_t id, const void *ctx);
/* Gives up the claim and its siblings after `ms`, unless the claim changes first. A wait ends unless a client is
 * waiting for it here. A grant is withdrawn only if it is still provisional. */
void kw_leases_abandon(struct kw_leases *leases, uint64_t id, uint64_t ms);

/* Passes on all events of the state's locks, from within a change. */
void kw_leases_listen(struct kw_leases *leases, kw_lock_event_fn *fn, void *ctx);

/* How many deadlines are kept, old ones among them; for tests. */
size_t kw_leases_count(const struct kw_leases *leases);

/* Answers all that wait with KW_ECLOSED. `closed` runs from the loop, `leases` is gone then. */
void kw_leases_close(struct kw_leases *leases, void (*closed)(void *ctx), void *ctx);

#endif
