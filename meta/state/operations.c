/* Reads the table of running operations. No I/O. */
#include "meta/state/operations.h"

#include <string.h>

bool kw_operations_read_migration(struct kw_migration_op *op, const struct kw_meta_state *state) {
    struct kw_pages_table_item item;
    return kw_meta_state_get(state, KW_META_OPERATIONS, KW_MIGRATION_KEY, &item) &&
           kw_migration_op_parse(op, item.value, item.value_len);
}

bool kw_operations_is_migrating(const struct kw_meta_state *state) {
    struct kw_migration_op op = {0};
    bool running = kw_operations_read_migration(&op, state) && op.step != KW_MIGRATION_ENDED;
    kw_migration_op_deinit(&op);
    return running;
}

bool kw_operations_is_running(const struct kw_pages_table_item *item) {
    return !kw_starts_with(item->value, item->value_len, "move ended");
}

bool kw_operations_read_failover(const struct kw_meta_state *state, const char *from, struct kw_failover_op *op) {
    struct kw_pages_table_item item;
    return kw_meta_state_get(state, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item) &&
           kw_failover_op_parse(op, item.value, item.value_len) && (!from || strcmp(op->from, from) == 0);
}
