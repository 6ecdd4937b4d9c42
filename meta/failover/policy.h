/* The stored limits on automatic failover: promised durability, and an operator's pause. Loop thread only. */
#pragma once

#include "meta/state/state.h"

/*
 * Returns the weakest durability that clients have been promised, in replicas, or 0 if there is none. A proxy stores a
 * record for its level of "durable" before it sends the first such write. The record outlives the proxy and the
 * setting, as the writes do. Only an operator deletes it.
 */
unsigned kw_failover_policy_weakest_durability(const struct kw_meta_state *state);

/* Returns true if clients have been promised `durable in-sync`. That has a record of the same kind. `auto` has none. */
bool kw_failover_policy_promises_in_sync(const struct kw_meta_state *state);

/*
 * Returns the 'failover-max-loss' that applies, in seconds. A higher `setting` would promote a replica outside the
 * in-sync set, for which no write of `durable in-sync` has waited. So that promise overrides it.
 */
long long kw_failover_policy_max_loss_s(const struct kw_meta_state *state, long long setting);

/* Returns true if there are proxies, and every write of each waits for the in-sync replicas. */
bool kw_failover_policy_all_writes_wait(const struct kw_meta_state *state);

/*
 * Returns the milliseconds until automatic failover resumes, by this node's wall clock: 0 if it is not paused, or -1 if
 * the pause has no end.
 */
long long kw_failover_policy_pause_left_ms(const struct kw_meta_state *state);
