/* See affinity.h. */
#include "raft/migration/affinity.h"

#include <string.h>

#include "raft/leader/handover.h"

enum { REST_MS = 60 * 1000, SLOTS_FOR_A_GUEST = 100 };

static struct kw_guest *guest_of(struct kw_together *together, unsigned slot) {
    for (unsigned i = 0; i < together->count; i++) {
        if (together->guests[i].slot == slot) return &together->guests[i];
    }
    return NULL;
}

static unsigned anchor_of(struct kw_together *together, unsigned slot) {
    const struct kw_guest *guest = guest_of(together, slot);
    return guest ? guest->anchor : slot;
}

/* Makes the slot a guest, or hears that it is one still. False: it belongs to another group. */
static bool join(struct kw_together *together, const struct kw_map *map, unsigned slot, unsigned anchor,
                 uint64_t now_ms) {
    struct kw_guest *guest = guest_of(together, slot);
    struct kw_slot_set taken = {0};
    kw_together_slots(together, &taken);
    if (!kw_slot_set_has(&taken, slot) && together->count < KW_TOGETHER_MAX) {
        guest = &together->guests[together->count++];
        *guest = (struct kw_guest){.slot = (uint16_t)slot, .anchor = (uint16_t)anchor};
        memcpy(guest->home, map->nodes[map->owner[slot]].id, sizeof(guest->home));
    }
    if (!guest || guest->anchor != anchor) return false;
    guest->heard_ms = now_ms;
    return true;
}

void kw_together_hear(struct kw_together *together, const struct kw_map *map, unsigned slot, unsigned anchor,
                      uint64_t now_ms) {
    if (slot == anchor || map->node_count == 0 || map->owner[slot] < 0 || map->owner[anchor] < 0) return;
    if (join(together, map, slot, anchor_of(together, anchor), now_ms)) return;
    /* Once two are together, nobody sees any more which has the large value. */
    if (anchor_of(together, anchor) == slot) (void)join(together, map, anchor, slot, now_ms);
}

static bool has_room(const struct kw_together *together, const struct kw_map *map, int shard, unsigned coming) {
    unsigned slots = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) slots += map->owner[slot] == shard;
    for (unsigned i = 0; i < together->count; i++) {
        const struct kw_guest *guest = &together->guests[i];
        coming += map->owner[guest->slot] == shard && kw_handover_primary(map, guest->home) != shard;
    }
    return coming * SLOTS_FOR_A_GUEST <= slots;
}

/* One move has one way. False: this is another. */
static bool add_move(struct kw_move_op *op, const char *from, const char *to, unsigned slot) {
    if (op->leg_count == 0) kw_move_op_add(op, from, to);
    if (strcmp(op->legs[0].from, from) != 0 || strcmp(op->legs[0].to, to) != 0) return false;
    kw_slot_set_add(&op->legs[0].slots, slot);
    op->total++;
    return true;
}

bool kw_together_plan(struct kw_together *together, const struct kw_map *map, uint64_t apart_ms, uint64_t now_ms,
                      struct kw_move_op *op) {
    if (map->node_count == 0) together->count = 0;
    for (unsigned i = together->count; i-- > 0;) {
        struct kw_guest *guest = &together->guests[i];
        bool leaves = now_ms - guest->heard_ms >= apart_ms;
        int from = map->owner[guest->slot];
        int to = leaves ? kw_handover_primary(map, guest->home) : map->owner[guest->anchor];
        if (from >= 0 && to >= 0 && from != to && (leaves || now_ms >= guest->rests_ms)) {
            /* A shard without slots is about to leave. */
            bool goes = leaves ? kw_map_owns_slots(map, to) : has_room(together, map, to, op->total + 1);
            if (goes && !add_move(op, map->nodes[from].id, map->nodes[to].id, guest->slot)) continue;
            guest->rests_ms = now_ms + REST_MS;
        }
        if (leaves) *guest = together->guests[--together->count];
    }
    return op->total > 0;
}

void kw_together_slots(const struct kw_together *together, struct kw_slot_set *slots) {
    for (unsigned i = 0; i < together->count; i++) {
        kw_slot_set_add(slots, together->guests[i].slot);
        kw_slot_set_add(slots, together->guests[i].anchor);
    }
}
