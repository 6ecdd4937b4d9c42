/* Reads the recorded slot migration and derives what a failover needs to know about it. No I/O. */
#include "raft/leader/handover.h"

bool kw_handover_read(struct kw_migration_op *op, const struct kw_meta_state *state) {
    struct kw_ptable_item item;
    return kw_meta_state_get(state, KW_META_OPERATIONS, KW_MIGRATION_KEY, &item) &&
           kw_migration_op_parse(op, item.value, item.value_len);
}

int kw_handover_primary(const struct kw_map *map, const char *id) {
    int index = kw_map_find(map, id);
    return index < 0 ? -1 : map->nodes[index].primary_index;
}

void kw_handover_print(struct kw_str *out, struct kw_slot_set *uncertain, const struct kw_meta_state *state,
                       const char *replica, bool valkey) {
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_migration_op op = {0};
    bool migrating = kw_handover_read(&op, state) && (op.step == KW_MIGRATION_OPEN || op.step == KW_MIGRATION_CLAIM);
    bool atomic = op.step == KW_MIGRATION_ATOMIC;
    int source = migrating ? kw_handover_primary(map, op.transfers[0].from) : -1;
    int target = migrating || atomic ? kw_handover_primary(map, op.transfers[0].to) : -1;
    *uncertain = (struct kw_slot_set){0};
    if (atomic && map->owner[kw_slot_set_next(&op.window, 0)] != target) *uncertain = op.window;
    if (atomic && target == kw_handover_primary(map, replica)) {
        kw_str_append_text(out, "import - ");
    } else if (source >= 0 && target >= 0 && source == kw_handover_primary(map, replica) &&
               (op.step == KW_MIGRATION_CLAIM || !valkey)) {
        unsigned slot = kw_slot_set_next(&op.window, 0);
        kw_str_printf(out, "%s %s", op.step == KW_MIGRATION_CLAIM ? "claim" : "open", map->nodes[target].id);
        for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&op.window, slot + 1)) kw_str_printf(out, " %u", slot);
        if (op.step == KW_MIGRATION_CLAIM) *uncertain = op.window;
    } else {
        kw_str_append_text(out, "none - ");
    }
    kw_migration_op_deinit(&op);
}

bool kw_handover_blocks_failover(const struct kw_meta_state *state, const struct kw_failover_op *failover) {
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_migration_op op = {0};
    int shard = kw_handover_primary(map, failover->from);
    bool blocks = failover->reason == KW_FAILOVER_PLANNED && kw_handover_read(&op, state) &&
                  (op.step == KW_MIGRATION_CLAIM || op.step == KW_MIGRATION_ATOMIC) &&
                  (kw_handover_primary(map, op.transfers[0].from) == shard ||
                   kw_handover_primary(map, op.transfers[0].to) == shard);
    kw_migration_op_deinit(&op);
    return blocks;
}
