/*
 * Coordinates a failover with a slot migration in the same shard. The promotion script
 * (meta/failover/takeover.c) passes the migrating slots to the new primary atomically.
 */
#pragma once

#include "base/str.h"
#include "cluster/failover/op.h"
#include "cluster/migration/op.h"
#include "cluster/topology/topology.h"
#include "meta/state/map.h"
#include "meta/state/state.h"

/* Returns the index of the current primary of the node's shard, or -1 if it is unknown. */
int kw_handover_primary(const struct kw_map *map, const char *id);

/*
 * Describes the migrating slots of the shard of `replica` for the promotion script:
 *
 *   "open ID SLOT ..."   some of their keys are already on node ID (omitted for Valkey, whose replicas know this)
 *   "claim ID SLOT ..."  node ID has all keys, and may own the slots
 *   "accept ID SLOT ..." the shard receives their keys from node ID, or from others (also omitted for Valkey)
 *   "none - "            there are no such slots
 *
 * Sets `uncertain` to the slots whose owner may differ from the map.
 */
void kw_handover_print(struct kw_str *out, struct kw_slot_set *uncertain, const struct kw_meta_state *state,
                       const char *replica, bool valkey);

/* Returns true if slots of the primary with this index may be changing owner. */
bool kw_handover_is_open(const struct kw_meta_state *state, int shard);

/* Returns true if keys are being migrated from or to the primary with this index right now. */
bool kw_handover_has_window(const struct kw_meta_state *state, int shard);

/* Returns true if that primary has a window whose keys may be on both shards, so that the window must finish. */
bool kw_handover_is_moving_keys(const struct kw_meta_state *state, int shard);

/* Returns true if the running migration has slots left for the primary with this index. */
bool kw_handover_is_target(const struct kw_meta_state *state, int shard);

/*
 * Returns true if a planned failover must wait because slots of its shard are changing owner. Its two nodes would
 * disagree on those slots, and the old primary would drop its keys instead of following the new one.
 */
bool kw_handover_blocks_failover(const struct kw_meta_state *state, const struct kw_failover_op *failover);

/* Slots that another shard may have taken from a source, or may take at any time. */
struct kw_handover {
    int target; /* the index of that shard's primary */
    struct kw_slot_set slots;
    bool undecided; /* the window is in phase ATOMIC, so this version cannot learn which shard has the slots */
};

/* Returns true, and fills `handover`, if the primary with this index is the source of one, or takes part in an
 * undecided one. */
bool kw_handover_find(struct kw_handover *handover, const struct kw_meta_state *state, int shard);

/* Returns true if that primary is the source of a handover, and `view` has all of its slots in other shards. */
bool kw_handover_is_known(const struct kw_meta_state *state, int shard, const struct kw_topology_view *view);

/* Returns how long a large key's migration may block the primary with this index, in milliseconds. Usually 0. */
unsigned kw_handover_block_ms(const struct kw_meta_state *state, int shard);
