/* Tracks co-located slots in a fixed array and plans their migrations. New slots are ignored while it is full. */
#include "meta/migration/slot_colocation.h"

#include <string.h>

#include "meta/failover/migration_handover.h"

enum { COOLDOWN_MS = 60 * 1000 };

static struct kw_colocated_slot *find_entry(struct kw_affinity_table *affinity, unsigned slot) {
    for (unsigned i = 0; i < affinity->count; i++) {
        if (affinity->entries[i].slot == slot) return &affinity->entries[i];
    }
    return NULL;
}

static unsigned anchor_of(struct kw_affinity_table *affinity, unsigned slot) {
    const struct kw_colocated_slot *entry = find_entry(affinity, slot);
    return entry ? entry->anchor : slot;
}

/* Adds the slot to the anchor's group, or refreshes its entry. Returns false if it belongs to another group. */
static bool join(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot, unsigned anchor,
                 uint64_t now_ms) {
    struct kw_colocated_slot *entry = find_entry(affinity, slot);
    struct kw_slot_set taken = {0};
    kw_affinity_slots(affinity, &taken);
    if (!kw_slot_set_has(&taken, slot) && affinity->count < KW_AFFINITY_SLOTS_MAX) {
        entry = &affinity->entries[affinity->count++];
        *entry = (struct kw_colocated_slot){.slot = (uint16_t)slot, .anchor = (uint16_t)anchor};
        memcpy(entry->home, map->nodes[map->owner[slot]].id, sizeof(entry->home));
    }
    if (!entry || entry->anchor != anchor) return false;
    entry->reported_ms = now_ms;
    return true;
}

void kw_affinity_record(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot, unsigned anchor,
                        uint64_t now_ms) {
    KW_ASSERT(slot < KW_SLOT_COUNT && anchor < KW_SLOT_COUNT);
    if (slot == anchor || map->node_count == 0 || map->owner[slot] < 0 || map->owner[anchor] < 0) return;
    if (join(affinity, map, slot, anchor_of(affinity, anchor), now_ms)) return;
    /* Once two slots are co-located, proxies cannot tell which has the large value, so accept either order. */
    if (anchor_of(affinity, anchor) == slot) (void)join(affinity, map, anchor, slot, now_ms);
}

/* Returns true if `to` has room for `count` more co-located slots, and `from` keeps a slot for them to return to. */
static bool may_move(const struct kw_affinity_table *affinity, const struct kw_map *map, int from, int to,
                     unsigned count) {
    unsigned owned = 0, guests = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) owned += map->owner[slot] == from;
    for (unsigned i = 0; i < affinity->count; i++) {
        const struct kw_colocated_slot *entry = &affinity->entries[i];
        guests += map->owner[entry->slot] == to && kw_handover_primary(map, entry->home) != to;
    }
    return count < owned && guests + count <= KW_AFFINITY_GUESTS_MAX;
}

/* An automatic migration must not remove a replica from the in-sync set, or leave keys with fewer copies. */
static bool has_lagging_replica(const struct kw_map *map, int from, int to) {
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || (node->primary_index != from && node->primary_index != to)) continue;
        if (node->failed || node->sync != KW_SYNC_IN || node->owed_offset) return true;
    }
    return false;
}

/* Adds a slot to the migration. Returns false if its source or target differs from the existing transfer. */
static bool add_to_migration(struct kw_migration_op *op, const char *from, const char *to, unsigned slot) {
    if (op->transfer_count == 0) kw_migration_op_add(op, from, to);
    if (strcmp(op->transfers[0].from, from) != 0 || strcmp(op->transfers[0].to, to) != 0) return false;
    kw_slot_set_add(&op->transfers[0].slots, slot);
    op->total++;
    return true;
}

bool kw_affinity_plan(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms, uint64_t now_ms,
                      struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count == 0);
    if (map->node_count == 0) affinity->count = 0;
    for (unsigned i = affinity->count; i-- > 0;) {
        struct kw_colocated_slot *entry = &affinity->entries[i];
        bool expired = now_ms - entry->reported_ms >= ttl_ms;
        int from = map->owner[entry->slot];
        int to = expired ? kw_handover_primary(map, entry->home) : map->owner[entry->anchor];
        if (from >= 0 && to >= 0 && from != to && (expired || now_ms >= entry->cooldown_until_ms)) {
            if (has_lagging_replica(map, from, to)) continue;
            /* A shard without slots is about to be removed. */
            bool allowed = expired ? kw_map_owns_slots(map, to) : may_move(affinity, map, from, to, op->total + 1);
            if (allowed && !add_to_migration(op, map->nodes[from].id, map->nodes[to].id, entry->slot)) continue;
            if (allowed && op->reason != KW_MIGRATION_TO_COLOCATE)
                op->reason = expired ? KW_MIGRATION_TO_SEPARATE : KW_MIGRATION_TO_COLOCATE;
            entry->cooldown_until_ms = now_ms + COOLDOWN_MS;
        }
        if (expired) *entry = affinity->entries[--affinity->count];
    }
    return op->total > 0;
}

void kw_affinity_slots(const struct kw_affinity_table *affinity, struct kw_slot_set *slots) {
    for (unsigned i = 0; i < affinity->count; i++) {
        kw_slot_set_add(slots, affinity->entries[i].slot);
        kw_slot_set_add(slots, affinity->entries[i].anchor);
    }
}
