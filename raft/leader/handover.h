/*
 * Coordinates a failover with a slot migration in the same shard. The promotion script (raft/failover/takeover.c)
 * passes the migrating slots to the new primary atomically.
 */
#ifndef KW_RAFT_LEADER_HANDOVER_H
#define KW_RAFT_LEADER_HANDOVER_H

#include <stdbool.h>

#include "base/str.h"
#include "cluster/failover/operation.h"
#include "cluster/migration/operation.h"
#include "raft/state/map.h"
#include "raft/state/state.h"

/* Reads the recorded migration. Returns false if there is none or a newer version wrote it. The caller deinits `op`. */
bool kw_handover_read(struct kw_migration_op *op, const struct kw_meta_state *state);

/* Returns the index of the current primary of the node's shard, or -1 if it is unknown. */
int kw_handover_primary(const struct kw_map *map, const char *id);

/*
 * Describes the migrating slots of the shard of `replica` for the promotion script:
 *
 *   "open ID SLOT ..."   some of their keys are already on node ID (omitted for Valkey, whose replicas know this)
 *   "claim ID SLOT ..."  node ID has all keys, and may own the slots
 *   "import N SLOT ..."  the shard imports them atomically; N is the window's ID, or 0 once the map has their new owner
 *   "export N SLOT ..."  the same for the source
 *   "none - "            there are no such slots
 *
 * Sets `uncertain` to the slots whose owner may differ from the map.
 */
void kw_handover_print(struct kw_str *out, struct kw_slot_set *uncertain, const struct kw_meta_state *state,
                       const char *replica, bool valkey);

/* Returns true if slots of the primary with this index may be changing owner. */
bool kw_handover_is_open(const struct kw_meta_state *state, int shard);

/*
 * Returns true if a planned failover must wait because slots of its shard are changing owner. Its two nodes would
 * disagree on those slots, and the old primary would drop its keys instead of following the new one. An atomic
 * migration is canceled for it.
 */
bool kw_handover_blocks_failover(const struct kw_meta_state *state, const struct kw_failover_op *failover);

/* Returns the index of the primary that an atomic migration may pause for over a second, or -1. */
int kw_handover_pausing_primary(const struct kw_meta_state *state);

/*
 * Returns the index of the primary that may have taken slots from kw_handover_pausing_primary() without the map showing
 * it, or -1.
 */
int kw_handover_uncertain_target(const struct kw_meta_state *state);

/* Returns how long a large key's migration may block the primary with this index, in milliseconds. Usually 0. */
unsigned kw_handover_block_ms(const struct kw_meta_state *state, int shard);

#endif
