/*
 * Decides whether proxies may take the locks that cross-slot writes need. A node without the module ignores locks, so
 * the leader enables the writes only once every node has it.
 *
 * The decision is a latch. It stays on when a node returns without the module, because the other nodes may still hold
 * locks; such a node is reported, and is not promoted or given slots. The latch is released when no primary has the
 * module, or when the cluster is detached.
 *
 * Runs on the event loop's thread.
 */
#ifndef KW_META_FAILOVER_CROSS_SLOT_H
#define KW_META_FAILOVER_CROSS_SLOT_H

#include <stdbool.h>

#include "base/str.h"
#include "meta/failover/failover.h"
#include "meta/state/state.h"

/* Returns true if the latch is on. */
bool kw_cross_slot_is_enabled(const struct kw_meta_state *state);

/* Returns true if the latch is on and Redis node `id` is known to run without the module. `failover` may be NULL. */
bool kw_cross_slot_excludes(const struct kw_failover *failover, const char *id);

/*
 * Returns the number of Redis nodes that are known to run without the module, whatever the state of the latch.
 * `failover` may be NULL.
 */
unsigned kw_cross_slot_count_missing(const struct kw_failover *failover);

/* Appends why the latch is off and how to turn it on, as sentences. Appends nothing if it is on. */
void kw_cross_slot_explain(const struct kw_failover *failover, struct kw_str *out);

/* Updates the replicated record if it is out of date. The leader calls this regularly. */
void kw_cross_slot_review(struct kw_failover *failover);

/* Submits the deletion of the record. Call it just before submitting a map that attaches or detaches a cluster. */
void kw_cross_slot_reset(struct kw_raft_node *raft_node);

#endif
