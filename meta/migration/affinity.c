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

/* A slot that has moved, but is no longer reported, is its own anchor. It stays where it is, and may join any group. */
static bool is_idle(const struct kw_colocated_slot *entry) {
    return entry->anchor == entry->slot;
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
    bool is_free = !kw_slot_set_has(&taken, slot);
    if (is_free && entry) {
        entry->anchor = (uint16_t)anchor;
    } else if (is_free && affinity->count < KW_AFFINITY_SLOTS_MAX) {
        entry = &affinity->entries[affinity->count++];
        *entry = (struct kw_colocated_slot){.slot = (uint16_t)slot, .anchor = (uint16_t)anchor};
        memcpy(entry->home, map->nodes[map->owner[slot]].id, sizeof(entry->home));
    }
    if (!entry || is_idle(entry) || entry->anchor != anchor) return false;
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
    if (anchor_of(affinity, slot) == slot) (void)join(affinity, map, anchor, slot, now_ms);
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
    if (is_idle(entry)) { /* it has grown, and stays where it is */
        *entry = affinity->entries[--affinity->count];
        return;
    }
    /* If two large slots took turns as the anchor, the small slots of their group would migrate back and forth. */
    uint16_t former = entry->anchor;
    if (is_large_anchor(affinity, former)) return;
    if (!has_owner(map, former)) return;

    /* The large slot becomes the anchor of the group, and loses its entry. The former anchor needs one instead. */
    struct kw_colocated_slot *idle = find_entry(affinity, former);
    if (idle) {
        idle->reported_ms = entry->reported_ms;
        *entry = affinity->entries[--affinity->count];
    } else {
        *entry = (struct kw_colocated_slot){.slot = former, .anchor = former, .reported_ms = entry->reported_ms};
        memcpy(entry->home, map->nodes[map->owner[former]].id, sizeof(entry->home));
    }
    for (entry = affinity->entries; entry < affinity->entries + affinity->count; entry++) {
        if (entry->anchor != former) continue;
        entry->anchor = (uint16_t)slot;
        entry->has_large_anchor = true;
        entry->cooldown_until_ms = 0;
    }
}

/* Counts the slots that the shard has taken from others. */
static unsigned count_guests(const struct kw_affinity_table *affinity, const struct kw_map *map, int shard) {
    unsigned guests = 0;
    for (unsigned i = 0; i < affinity->count; i++) {
        const struct kw_colocated_slot *entry = &affinity->entries[i];
        guests += map->owner[entry->slot] == shard && kw_handover_primary(map, entry->home) != shard;
    }
    return guests;
}

/* Returns true if `to` has room for `count` more co-located slots, and `from` keeps a slot for them to return to. */
static bool may_move(const struct kw_affinity_table *affinity, const struct kw_map *map, int from, int to,
                     unsigned count) {
    unsigned owned = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) owned += map->owner[slot] == from;
    return count < owned && count_guests(affinity, map, to) + count <= KW_AFFINITY_GUESTS_MAX;
}

/* Returns true if another slot is waiting for room, although `leaving` slots are about to return. */
static bool lacks_room(const struct kw_affinity_table *affinity, const struct kw_map *map, int shard,
                       unsigned leaving) {
    if (affinity->count >= KW_AFFINITY_SLOTS_MAX + leaving) return true;

    unsigned waiting = 0;
    for (const struct kw_colocated_slot *entry = affinity->entries; entry < affinity->entries + affinity->count;
         entry++)
        waiting += map->owner[entry->anchor] == shard && map->owner[entry->slot] != shard;
    return waiting > 0 && count_guests(affinity, map, shard) + waiting > KW_AFFINITY_GUESTS_MAX + leaving;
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

/* Returns false if the slot is at home, or has no home. A return can fail, so its entry stays until then. */
static bool can_return(const struct kw_colocated_slot *entry, const struct kw_map *map) {
    int home = kw_handover_primary(map, entry->home);
    if (!entry->has_moved || !are_two_shards(map->owner[entry->slot], home)) return false;
    return kw_map_owns_slots(map, home); /* otherwise, that shard is about to be removed */
}

static void plan_return(struct kw_colocated_slot *entry, const struct kw_map *map, uint64_t now_ms,
                        struct kw_migration_op *op) {
    int from = map->owner[entry->slot], to = kw_handover_primary(map, entry->home);
    bool has_just_failed = entry->is_returning && now_ms < entry->cooldown_until_ms;
    if (has_just_failed || has_lagging_replica(map, from, to)) return;
    if (!add_to_migration(op, map->nodes[from].id, map->nodes[to].id, entry->slot)) return;

    op->reason = KW_MIGRATION_TO_SEPARATE;
    entry->is_returning = true;
    entry->cooldown_until_ms = now_ms + COOLDOWN_MS;
}

/* Identifies the home shard by its current primary, because a former one may leave the cluster. */
static void update_home(struct kw_colocated_slot *entry, const struct kw_map *map) {
    int primary = entry->has_moved ? kw_handover_primary(map, entry->home) : map->owner[entry->slot];
    if (primary >= 0) memcpy(entry->home, map->nodes[primary].id, sizeof(entry->home));
}

static void expire_entries(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms,
                           uint64_t now_ms) {
    if (map->node_count == 0) affinity->count = 0;
    for (unsigned i = affinity->count; i-- > 0;) {
        struct kw_colocated_slot *entry = &affinity->entries[i];
        update_home(entry, map);
        if (now_ms - entry->reported_ms >= ttl_ms) {
            entry->anchor = entry->slot;
            entry->has_large_anchor = false;
        }
        if (is_idle(entry) && !can_return(entry, map)) *entry = affinity->entries[--affinity->count];
    }
}

bool kw_affinity_plan(struct kw_affinity_table *affinity, const struct kw_map *map, uint64_t ttl_ms, uint64_t now_ms,
                      struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count == 0);
    expire_entries(affinity, map, ttl_ms, now_ms);

    struct kw_slot_set in_use = {0}; /* an idle slot can be the anchor of a new group */
    kw_affinity_slots(affinity, &in_use);
    for (struct kw_colocated_slot *entry = affinity->entries; entry < affinity->entries + affinity->count; entry++) {
        if (kw_slot_set_has(&in_use, entry->slot)) continue;
        if (ttl_ms == 0 || lacks_room(affinity, map, map->owner[entry->slot], op->total))
            plan_return(entry, map, now_ms, op);
    }
    if (op->total > 0) return true;

    for (unsigned i = affinity->count; i-- > 0;) {
        if (!is_idle(&affinity->entries[i])) plan_follow(affinity, &affinity->entries[i], map, now_ms, op);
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
        if (is_idle(&affinity->entries[i])) continue;
        kw_slot_set_add(slots, affinity->entries[i].slot);
        kw_slot_set_add(slots, affinity->entries[i].anchor);
    }
}
