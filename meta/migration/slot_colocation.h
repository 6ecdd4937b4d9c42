/*
 * Co-locates slots that are often accessed together, so that operations on them need no cross-shard locks. Proxies
 * report a slot and its anchor (proxy/txn/slot_affinity.c). The slot follows its anchor, even if that migrates, and
 * returns to its home shard when the reports stop.
 *
 * A co-located slot keeps its anchor, and an anchor never follows another slot, so slots cannot oscillate. The state is
 * in the leader's memory only. A new leader relearns it within seconds, and treats each slot's current shard as its
 * home.
 *
 * No I/O. Times are monotonic milliseconds.
 */
#pragma once

#include "cluster/migration/operation_record.h"
#include "meta/state/slot_map.h"

enum {
    KW_AFFINITY_SLOTS_MAX = 1024,
    KW_AFFINITY_GUESTS_MAX =
        64, /* slots that one shard takes from others; only small slots move (window_selection.c) */
};

struct kw_affinity_table {
    struct kw_colocated_slot {
        uint16_t slot, anchor;
        char home[KW_TOPO_ID_LEN + 1]; /* a node of its original shard */
        uint64_t reported_ms;
        uint64_t cooldown_until_ms; /* it is not migrated again before this time */
    } entries[KW_AFFINITY_SLOTS_MAX];
    unsigned count;
};

/* Records a proxy's report that `slot` and `anchor` were accessed together. */
void kw_affinity_record(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot, unsigned anchor,
                        uint64_t now_ms);

/* Plans the next migration into the empty `op`. An entry expires after `ttl_ms`. Returns false if none is due. */
bool kw_affinity_plan(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms, uint64_t now_ms,
                      struct kw_migration_op *op);

/* Adds the co-located slots and their anchors to `slots`. */
void kw_affinity_slots(const struct kw_affinity_table *affinity, struct kw_slot_set *slots);
