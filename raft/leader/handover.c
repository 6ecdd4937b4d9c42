/* See handover.h. */
#include "raft/leader/handover.h"

bool kw_handover_read(struct kw_move_op *op, const struct kw_meta_state *state) {
    struct kw_ptable_item item;
    return kw_meta_state_get(state, KW_META_OPERATIONS, KW_MOVE_KEY, &item) &&
           kw_move_op_parse(op, item.value, item.value_len);
}

int kw_handover_primary(const struct kw_map *map, const char *id) {
    int index = kw_map_find(map, id);
    return index < 0 ? -1 : map->nodes[index].primary_index;
}

void kw_handover_print(struct kw_str *out, struct kw_slot_set *gone, const struct kw_meta_state *state,
                       const char *replica, bool valkey) {
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_move_op op = {0};
    bool moves = kw_handover_read(&op, state) && (op.step == KW_MOVE_OPEN || op.step == KW_MOVE_CLAIM);
    int source = moves ? kw_handover_primary(map, op.legs[0].from) : -1;
    int target = moves ? kw_handover_primary(map, op.legs[0].to) : -1;
    *gone = (struct kw_slot_set){0};
    if (op.step == KW_MOVE_ATOMIC) *gone = op.window;
    if (source >= 0 && target >= 0 && source == kw_handover_primary(map, replica) &&
        (op.step == KW_MOVE_CLAIM || !valkey)) {
        unsigned slot = kw_slot_set_next(&op.window, 0);
        kw_str_printf(out, "%s %s", op.step == KW_MOVE_CLAIM ? "claim" : "open", map->nodes[target].id);
        for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&op.window, slot + 1)) kw_str_printf(out, " %u", slot);
        if (op.step == KW_MOVE_CLAIM) *gone = op.window;
    } else {
        kw_str_append_text(out, "none - ");
    }
    kw_move_op_deinit(&op);
}

bool kw_handover_comes_first(const struct kw_meta_state *state, const struct kw_failover_op *failover) {
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_move_op op = {0};
    int shard = kw_handover_primary(map, failover->from);
    bool first =
        failover->reason == KW_FAILOVER_PLANNED && kw_handover_read(&op, state) && op.step == KW_MOVE_CLAIM &&
        (kw_handover_primary(map, op.legs[0].from) == shard || kw_handover_primary(map, op.legs[0].to) == shard);
    kw_move_op_deinit(&op);
    return first;
}
