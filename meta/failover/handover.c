/* Reads the recorded slot migration and derives what a failover needs to know about it. No I/O. */
#include "meta/failover/handover.h"

#include "base/sm.h"
#include "cluster/keyspace/families.h"
#include "meta/state/operations.h"

int kw_handover_primary(const struct kw_map *map, const char *id) {
    int index = kw_map_find(map, id);
    return index < 0 ? -1 : map->nodes[index].primary_index;
}

/* Focuses the window whose source is this shard, if there is one. A shard is the source of one window at most. */
static void focus_source(struct kw_migration_op *op, const struct kw_map *map, int shard) {
    for (unsigned i = 1; i < op->transfer_count; i++) {
        if (op->transfers[i].step == KW_MIGRATION_READY) continue;
        if (kw_handover_primary(map, op->transfers[i].from) != shard) continue;
        kw_migration_op_focus(op, i);
        return;
    }
}

static bool involves(const struct kw_migration_transfer *transfer, const struct kw_map *map, int shard) {
    return kw_handover_primary(map, transfer->from) == shard || kw_handover_primary(map, transfer->to) == shard;
}

/* Returns true if both shards may have some of its keys. */
static bool is_moving_keys(enum kw_migration_step step) {
    return step == KW_MIGRATION_OPEN || step == KW_MIGRATION_CLAIM;
}

static void append_slots(struct kw_str *out, const struct kw_slot_set *slots) {
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1))
        kw_str_printf(out, " %u", slot);
}

/*
 * Prints "accept", or returns false if the shard receives no keys. It names only the first source. The leader corrects
 * the source of each slot when it resumes the migration.
 */
static bool print_incoming(struct kw_str *out, const struct kw_migration_op *op, const struct kw_map *map, int shard) {
    bool any = false;
    for (unsigned i = 0; i < op->transfer_count; i++) {
        if (!is_moving_keys(kw_migration_op_step(op, i))) continue;
        if (kw_handover_primary(map, op->transfers[i].to) != shard) continue;
        int source = kw_handover_primary(map, op->transfers[i].from);
        if (source < 0) continue;

        if (!any) kw_str_printf(out, "accept %s", map->nodes[source].id);
        append_slots(out, i == 0 ? &op->window : &op->transfers[i].window);
        any = true;
    }
    return any;
}

/* Prints "claim" or "open", or returns false if the shard's replica needs neither. */
static bool print_outgoing(struct kw_str *out, struct kw_slot_set *uncertain, const struct kw_migration_op *op,
                           const struct kw_map *map, int shard, bool valkey) {
    int source = kw_handover_primary(map, op->transfers[0].from);
    int target = kw_handover_primary(map, op->transfers[0].to);
    if (source < 0 || target < 0) return false;
    if (source != shard) return false;

    if (op->step == KW_MIGRATION_CLAIM) {
        kw_str_printf(out, "claim %s", map->nodes[target].id);
        *uncertain = op->window;
    } else {
        if (valkey) return false; /* its replicas know which slots are migrating */
        kw_str_printf(out, "open %s", map->nodes[target].id);
    }
    append_slots(out, &op->window);
    return true;
}

void kw_handover_print(struct kw_str *out, struct kw_slot_set *uncertain, const struct kw_meta_state *state,
                       const char *replica, bool valkey) {
    const struct kw_map *map = kw_meta_state_map(state);
    int shard = kw_handover_primary(map, replica);
    struct kw_migration_op op = {0};
    if (kw_operations_read_migration(&op, state)) focus_source(&op, map, shard);
    *uncertain = (struct kw_slot_set){0};

    bool printed = is_moving_keys(op.step) && print_outgoing(out, uncertain, &op, map, shard, valkey);
    if (!printed && !valkey) printed = print_incoming(out, &op, map, shard);
    if (!printed) kw_str_append_text(out, "none - ");
    kw_migration_op_deinit(&op);
}

/* Returns the steps of the transfers that the shard takes part in, as a mask of KW_SM_BIT(). */
static unsigned find_steps(const struct kw_meta_state *state, int shard) {
    struct kw_migration_op op = {0};
    unsigned steps = 0;
    if (!kw_operations_read_migration(&op, state)) return 0;
    for (unsigned i = 0; i < op.transfer_count; i++) {
        if (involves(&op.transfers[i], kw_meta_state_map(state), shard))
            steps |= KW_SM_BIT(kw_migration_op_step(&op, i));
    }
    kw_migration_op_deinit(&op);
    return steps;
}

bool kw_handover_is_open(const struct kw_meta_state *state, int shard) {
    return find_steps(state, shard) & (KW_SM_BIT(KW_MIGRATION_CLAIM) | KW_SM_BIT(KW_MIGRATION_ATOMIC));
}

bool kw_handover_has_window(const struct kw_meta_state *state, int shard) {
    return find_steps(state, shard) & ~(KW_SM_BIT(KW_MIGRATION_READY) | KW_SM_BIT(KW_MIGRATION_ENDED));
}

bool kw_handover_is_moving_keys(const struct kw_meta_state *state, int shard) {
    return find_steps(state, shard) & (KW_SM_BIT(KW_MIGRATION_OPEN) | KW_SM_BIT(KW_MIGRATION_CLAIM));
}

bool kw_handover_is_target(const struct kw_meta_state *state, int shard) {
    struct kw_migration_op op = {0};
    bool found = false;
    if (!kw_operations_read_migration(&op, state)) return false;
    for (unsigned i = 0; i < op.transfer_count && op.step != KW_MIGRATION_ENDED; i++)
        found |= kw_handover_primary(kw_meta_state_map(state), op.transfers[i].to) == shard;
    kw_migration_op_deinit(&op);
    return found;
}

bool kw_handover_blocks_failover(const struct kw_meta_state *state, const struct kw_failover_op *failover) {
    return failover->reason == KW_FAILOVER_PLANNED &&
           kw_handover_is_open(state, kw_handover_primary(kw_meta_state_map(state), failover->from));
}

static bool describe_handover(struct kw_handover *handover, const struct kw_migration_op *op, const struct kw_map *map,
                              int shard) {
    handover->undecided = op->step == KW_MIGRATION_ATOMIC;
    if (!handover->undecided && op->step != KW_MIGRATION_CLAIM) return false;

    int source = kw_handover_primary(map, op->transfers[0].from),
        target = kw_handover_primary(map, op->transfers[0].to);
    handover->target = target;
    handover->slots = op->window;
    if (target < 0 || target == source) return false;
    return shard == source || (shard == target && handover->undecided);
}

bool kw_handover_find(struct kw_handover *handover, const struct kw_meta_state *state, int shard) {
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_migration_op op = {0};
    if (shard < 0) return false;
    if (!kw_operations_read_migration(&op, state)) return false;

    focus_source(&op, map, shard);
    bool found = describe_handover(handover, &op, map, shard);
    kw_migration_op_deinit(&op);
    return found;
}

bool kw_handover_is_known(const struct kw_meta_state *state, int shard, const struct kw_topology_view *view) {
    struct kw_handover handover;
    if (!kw_handover_find(&handover, state, shard) || handover.undecided) return false;
    const struct kw_slot_set *slots = &handover.slots;
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        const char *owner = kw_topology_view_owner(view, slot);
        if (!owner || kw_handover_primary(kw_meta_state_map(state), owner) == shard) return false;
    }
    return true;
}

/* Returns the size of the largest key that a change of the key families copies whole, if it is large, or 0. */
static unsigned long long large_family_key_bytes(const struct kw_meta_state *state) {
    enum { LARGE_BYTES = 8 << 20 };
    struct kw_arg change = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE);
    uint64_t bytes;
    (void)kw_arg_cut(&change, ' ');
    if (!kw_arg_uint(kw_arg_cut(&change, ' '), UINT64_MAX, &bytes)) return 0;
    return bytes >= LARGE_BYTES ? bytes : 0;
}

unsigned kw_handover_block_ms(const struct kw_meta_state *state, int shard) {
    struct kw_migration_op op = {0};
    unsigned long long bytes = large_family_key_bytes(state);
    if (!kw_operations_read_migration(&op, state)) return kw_migration_block_ms(bytes);
    for (unsigned i = 0; i < op.transfer_count; i++) {
        if (involves(&op.transfers[i], kw_meta_state_map(state), shard))
            bytes += i == 0 ? op.large_bytes : op.transfers[i].large_bytes;
    }
    kw_migration_op_deinit(&op);
    return kw_migration_block_ms(bytes);
}
