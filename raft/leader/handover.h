/*
 * A replica is promoted while slots of its shard are on their way to another one. What has to happen in the
 * same moment stands in the script that promotes it (takeover.c).
 */
#ifndef KW_RAFT_LEADER_HANDOVER_H
#define KW_RAFT_LEADER_HANDOVER_H

#include <stdbool.h>

#include "base/str.h"
#include "cluster/failover/operation.h"
#include "cluster/migration/operation.h"
#include "raft/state/map.h"
#include "raft/state/state.h"

/* The move that is recorded. False: there is none, or a newer version wrote it. `op` is the caller's to deinit. */
bool kw_handover_read(struct kw_move_op *op, const struct kw_meta_state *state);

/* The primary of the shard that the node belongs, or belonged, to; -1: the map does not know it. */
int kw_handover_primary(const struct kw_map *map, const char *id);

/*
 * What the script that promotes `replica` (takeover.c) has to know of slots of its shard that are on their way:
 *
 *   "open ID SLOT ..."   some of their keys are at node ID already. Not for Valkey, whose replicas know it
 *   "claim ID SLOT ..."  node ID has all keys, and may own them
 *   "none - "            there are no such slots
 *
 * `gone` are slots whose owner may not be that of the map any more.
 */
void kw_handover_print(struct kw_str *out, struct kw_slot_set *gone, const struct kw_meta_state *state,
                       const char *replica, bool valkey);

/*
 * Whether a planned failover has to wait, because slots of its shard are changing their owner this very moment. Its
 * two nodes would disagree on them; then the old primary does not follow the new one, but drops its keys.
 */
bool kw_handover_comes_first(const struct kw_meta_state *state, const struct kw_failover_op *failover);

#endif
