/* Tracks co-located slots in a fixed array and plans their migrations. New slots are ignored while it is full. */
#include "meta/migration/affinity.h"

#include <string.h>

#include "meta/failover/handover.h"

enum { COOLDOWN_MS = 60 * 1000 };

static bool has_owner(const struct kw_map *map, unsigned slot) {
    return map->node_count > 0 && map->owner[slot] >= 0;
}

/* The arguments are indexes of primaries, or -1 if unknown. */
static bool are_two_shards(int from, int to) {
    return from >= 0 && to >= 0 && from != to;
}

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
    if (slot == anchor) return;
    if (!has_owner(map, slot) || !has_owner(map, anchor)) return;

    bool has_joined = join(affinity, map, slot, anchor_of(affinity, anchor), now_ms);
    if (has_joined) return;

    /* Proxies cannot tell which slot has the large value, so `slot` may be the anchor here. */
    if (!find_entry(affinity, slot)) (void)join(affinity, map, anchor, slot, now_ms);
}

static bool is_large_anchor(const struct kw_affinity_table *affinity, unsigned anchor) {
    for (unsigned i = 0; i < affinity->count; i++) {
        if (affinity->entries[i].anchor == anchor && affinity->entries[i].has_large_anchor) return true;
    }
    return false;
}

void kw_affinity_note_large(struct kw_affinity_table *affinity, const struct kw_map *map, unsigned slot) {
    struct kw_colocated_slot *entry = find_entry(affinity, slot);
    if (!entry) return;
    if (entry->is_returning) { /* it has grown, and stays where it is */
        *entry = affinity->entries[--affinity->count];
        return;
    }
    /* If two large slots took turns as the anchor, the small slots of their group would migrate back and forth. */
    uint16_t former = entry->anchor;
    if (is_large_anchor(affinity, former)) return;
    if (!has_owner(map, former)) return;

    /* The large slot becomes the anchor of the group, and the former anchor takes over its entry. */
    *entry = (struct kw_colocated_slot){.slot = former, .anchor = former, .reported_ms = entry->reported_ms};
    memcpy(entry->home, map->nodes[map->owner[former]].id, sizeof(entry->home));
    for (entry = affinity->entries; entry < affinity->entries + affinity->count; entry++) {
        if (entry->anchor != former) continue;
        entry->anchor = (uint16_t)slot;
        entry->has_large_anchor = true;
        entry->cooldown_until_ms = 0;
    }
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
        if (node->primary) continue;
        if (node->primary_index != from && node->primary_index != to) continue;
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

static void plan_follow(const struct kw_affinity_table *affinity, struct kw_colocated_slot *entry,
                        const struct kw_map *map, uint64_t now_ms, struct kw_migration_op *op) {
    int from = map->owner[entry->slot], to = map->owner[entry->anchor];
    entry->is_returning = false;
    if (!are_two_shards(from, to)) return;
    if (now_ms < entry->cooldown_until_ms) return;
    if (has_lagging_replica(map, from, to)) return;

    if (may_move(affinity, map, from, to, op->total + 1)) {
        if (!add_to_migration(op, map->nodes[from].id, map->nodes[to].id, entry->slot)) return;
        op->reason = KW_MIGRATION_TO_COLOCATE;
        entry->has_moved = true;
    }
    entry->cooldown_until_ms = now_ms + COOLDOWN_MS;
}

enum entry_fate { KEEP_ENTRY, DROP_ENTRY };

/* A return can fail, so the entry stays until the slot is at home, or has no home. */
static enum entry_fate plan_return(struct kw_colocated_slot *entry, const struct kw_map *map, uint64_t now_ms,
                                   struct kw_migration_op *op) {
    int from = map->owner[entry->slot], to = kw_handover_primary(map, entry->home);
    if (!entry->has_moved || !are_two_shards(from, to)) return DROP_ENTRY;
    if (!kw_map_owns_slots(map, to)) return DROP_ENTRY; /* that shard is about to be removed */

    bool has_just_failed = entry->is_returning && now_ms < entry->cooldown_until_ms;
    if (has_just_failed || has_lagging_replica(map, from, to)) return KEEP_ENTRY;
    if (!add_to_migration(op, map->nodes[from].id, map->nodes[to].id, entry->slot)) return KEEP_ENTRY;

    if (op->reason != KW_MIGRATION_TO_COLOCATE) op->reason = KW_MIGRATION_TO_SEPARATE;
    entry->is_returning = true;
    entry->cooldown_until_ms = now_ms + COOLDOWN_MS;
    return KEEP_ENTRY;
}

/* Identifies the home shard by its current primary, because a former one may leave the cluster. */
static void update_home(struct kw_colocated_slot *entry, const struct kw_map *map) {
    int primary = entry->has_moved ? kw_handover_primary(map, entry->home) : map->owner[entry->slot];
    if (primary >= 0) memcpy(entry->home, map->nodes[primary].id, sizeof(entry->home));
}

bool kw_affinity_plan(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms, uint64_t now_ms,
                      struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count == 0);
    if (map->node_count == 0) affinity->count = 0;
    for (unsigned i = affinity->count; i-- > 0;) {
        struct kw_colocated_slot *entry = &affinity->entries[i];
        update_home(entry, map);
        if (now_ms - entry->reported_ms < ttl_ms) {
            plan_follow(affinity, entry, map, now_ms, op);
            continue;
        }
        enum entry_fate fate = plan_return(entry, map, now_ms, op);
        if (fate == DROP_ENTRY) *entry = affinity->entries[--affinity->count];
    }
    return op->total > 0;
}

void kw_affinity_encode(const struct kw_affinity_table *affinity, struct kw_str *out) {
    for (unsigned i = 0; i < affinity->count; i++) {
        const struct kw_colocated_slot *entry = &affinity->entries[i];
        if (entry->has_moved) kw_str_printf(out, "%u %u %s ", entry->slot, entry->anchor, entry->home);
    }
}

bool kw_affinity_matches(const struct kw_affinity_table *affinity, struct kw_arg record) {
    struct kw_str text = {0};
    kw_affinity_encode(affinity, &text);
    bool matches = text.len == record.len && (text.len == 0 || memcmp(text.data, record.data, text.len) == 0);
    kw_str_deinit(&text);
    return matches;
}

static bool take_slot(struct kw_arg *rest, uint16_t *slot) {
    struct kw_arg word = kw_arg_cut(rest, ' ');
    long long number;
    if (!kw_arg_int(&word, &number)) return false;
    if (number < 0 || number >= KW_SLOT_COUNT) return false;
    *slot = (uint16_t)number;
    return true;
}

void kw_affinity_decode(struct kw_affinity_table *affinity, struct kw_arg record, uint64_t now_ms) {
    affinity->count = 0;
    while (record.len > 0 && affinity->count < KW_AFFINITY_SLOTS_MAX) {
        struct kw_colocated_slot entry = {.has_moved = true, .reported_ms = now_ms};
        if (!take_slot(&record, &entry.slot)) return;
        if (!take_slot(&record, &entry.anchor)) return;
        struct kw_arg home = kw_arg_cut(&record, ' ');
        if (home.len != KW_TOPO_ID_LEN) return;
        memcpy(entry.home, home.data, home.len);
        affinity->entries[affinity->count++] = entry;
    }
}

void kw_affinity_slots(const struct kw_affinity_table *affinity, struct kw_slot_set *slots) {
    for (unsigned i = 0; i < affinity->count; i++) {
        kw_slot_set_add(slots, affinity->entries[i].slot);
        kw_slot_set_add(slots, affinity->entries[i].anchor);
    }
}
