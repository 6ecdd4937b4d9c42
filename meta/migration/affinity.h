/*
 * Co-locates slots that are often accessed together, so that operations on them need no cross-shard locks. Proxies
 * report a slot and its anchor (proxy/txn/placement/affinity.c). The slot follows its anchor, even if that migrates.
 * When the reports stop, it stays where it is, because every migration is a risk if a primary freezes. It returns to
 * its home shard only to make room for another slot, or when the operator turns co-location off.
 *
 * Proxies do not know the sizes of slots. If a slot turns out to be too large to migrate, it becomes the anchor of its
 * group, and the smaller slots follow it. That happens once per group. Otherwise, a slot keeps its anchor, and an
 * anchor never follows another slot, so slots cannot oscillate.
 *
 * A slot's entry is committed together with its first migration, so that a new leader can return it. The other entries
 * are in the leader's memory only, and proxies report them again within seconds.
 *
 * No I/O. Times are monotonic milliseconds.
 */
#pragma once

#include "base/arg.h"
#include "cluster/migration/op.h"
#include "meta/state/map.h"

#define KW_AFFINITY_KEY "colocated-slots" /* in the table "cluster": "SLOT ANCHOR HOME " for each moved slot */

enum {
    KW_AFFINITY_SLOTS_MAX = 1024,
    KW_AFFINITY_GUESTS_MAX = 64, /* slots that one shard takes from others; only small slots move (window.c) */
};

struct kw_affinity_table {
    struct kw_colocated_slot {
        uint16_t slot, anchor;
        char home[KW_TOPO_ID_LEN + 1]; /* a node of its original shard */
        bool has_moved;                /* a migration was planned, so it may be away from its home */
        bool is_returning;             /* its last migration was planned to take it home */
        bool has_large_anchor;
        uint64_t reported_ms;
        uint64_t cooldown_until_ms; /* it is not migrated again before this time */
    } entries[KW_AFFINITY_SLOTS_MAX];
    unsigned count;
};

/* Records a proxy's report that `slot` and `anchor` were accessed together. */
void kw_affinity_record(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot, unsigned anchor,
                        uint64_t now_ms);

/*
 * Plans the next migration into the empty `op`. A slot becomes idle after `ttl_ms` without a report. 0 returns all
 * slots. Returns false if none is due.
 */
bool kw_affinity_plan(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms, uint64_t now_ms,
                      struct kw_migration_op *op);

/* Records that a planned migration has skipped `slot`, because it holds too much data. */
void kw_affinity_note_large(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot);

/* Appends the value of KW_AFFINITY_KEY. */
void kw_affinity_encode(const struct kw_affinity_table *affinity, struct kw_str *out);
/* Returns true if kw_affinity_encode() would produce `record`. */
bool kw_affinity_matches(const struct kw_affinity_table *affinity, struct kw_arg record);
/* Replaces all entries with the valid ones in `record`, as if they had just been reported. */
void kw_affinity_decode(struct kw_affinity_table *affinity, struct kw_arg record, uint64_t now_ms);

/* Adds the co-located slots that are not idle, and their anchors, to `slots`. */
void kw_affinity_slots(const struct kw_affinity_table *affinity, struct kw_slot_set *slots);
