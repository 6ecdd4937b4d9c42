/* Recognizes and drops what 'lock-prefix' of Keyway 0.1 has left in the log, in a snapshot or in a backup. */
#include "meta/machine/lock_prefix.h"

#include <string.h>

#include "meta/state/state_internal.h"

enum { OPERATION_RUN = 1 }; /* in the first byte of the record's value */

bool kw_lock_prefix_is_set(const struct kw_meta_state *state) {
    return kw_meta_state_value(state, KW_META_CONFIG, KW_LOCK_PREFIX_SETTING).len > 0;
}

bool kw_lock_prefix_is_command(const struct kw_meta_record *record) {
    if (record->type != KW_META_RECORD_LOCK_PREFIX || record->value_len == 0) return false;
    return *(const unsigned char *)record->value == OPERATION_RUN;
}

bool kw_lock_prefix_owns_table(unsigned table) {
    return table == KW_META_PREFIX_KEYS || table == KW_META_PREFIX_SCRIPTS || table == KW_META_PREFIX_REPLIES;
}

bool kw_lock_prefix_drop(struct kw_meta_state *state) {
    /* An empty value stays. A later write to it in the log must have the result that it had in 0.1. */
    bool has_dropped = kw_lock_prefix_is_set(state);
    if (has_dropped)
        kw_pages_table_delete(state->tables[KW_META_CONFIG], KW_LOCK_PREFIX_SETTING, strlen(KW_LOCK_PREFIX_SETTING));

    for (unsigned table = 0; table < KW_META_TABLE_COUNT; table++) {
        if (!kw_lock_prefix_owns_table(table) || kw_pages_table_count(state->tables[table]) == 0) continue;
        kw_pages_table_free(state->tables[table]);
        state->tables[table] = kw_pages_table_new();
        has_dropped = true;
    }
    KW_ASSERT(!kw_lock_prefix_is_set(state));
    return has_dropped;
}
