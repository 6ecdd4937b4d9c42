/*
 * Connects the state machine to the Raft node, and loads snapshots. Loading builds and validates a separate state, and
 * swaps it in at the end, so a failure changes nothing.
 */
#include "base/error.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/internal.h"
#include "meta/machine/lock_prefix.h"
#include "meta/state/entry.h"
#include "meta/state/snapshot.h"

void kw_meta_machine_replace(struct kw_meta_state *state, struct kw_meta_state *fresh) {
    KW_ASSERT(fresh != state);
    fresh->entry_ms = state->entry_ms;
    fresh->listener = state->listener;
    fresh->listener_ctx = state->listener_ctx;
    struct kw_meta_state old = *state;
    *state = *fresh;
    *fresh = old;
    kw_lock_notify_replaced(state);
}

/* Returns what is wrong with the tables of a snapshot, or NULL. */
static const char *find_defect(const struct kw_meta_state *state) {
    if (!kw_meta_machine_restore_parts_valid(state)) return "invalid backup parts";
    return kw_lock_store_is_valid(state) ? NULL : "invalid lock state";
}

int kw_meta_machine_load(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size) {
    struct kw_meta_state *fresh = kw_meta_state_new();
    int rc = kw_meta_snapshot_read(fresh, bytes, len, why, why_size);
    const char *defect = rc == 0 ? find_defect(fresh) : NULL;
    if (defect) rc = kw_error_explain(KW_EPROTOCOL, why, why_size, "%s", defect);
    if (rc == 0) kw_meta_machine_replace(state, fresh);
    kw_meta_state_free(fresh);
    return rc;
}

/* ---- the interface of the Raft node */

static size_t record_size(const struct kw_meta_record *record) {
    enum { OVERHEAD = 64 };
    return record->key_len + record->value_len + OVERHEAD;
}

static int reject_lock_prefix(char *why, size_t why_size) {
    return kw_error_explain(KW_EUNKNOWN, why, why_size,
                            "it uses the setting '" KW_LOCK_PREFIX_SETTING
                            "', which no longer exists. Keep its data directory, and "
                            "follow the upgrade guide of Keyway 0.2. Or restore a backup, which drops the setting");
}

static int apply(struct kw_meta_state *state, uint64_t index, const void *entry, size_t len,
                 kw_meta_record_result_fn *fn, void *ctx, char *why, size_t why_size) {
    int rc = kw_meta_machine_apply(state, index, entry, len, fn, ctx);
    if (rc == KW_EUNKNOWN) kw_format_level_advice(why, why_size, kw_entry_since(entry, len));
    /* The setting can come from a PUT, a group or a restored backup. */
    bool uses_lock_prefix = rc == KW_EINVALID || kw_lock_prefix_is_set(state);
    return uses_lock_prefix ? reject_lock_prefix(why, why_size) : rc;
}

static int load(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size) {
    int rc = kw_meta_machine_load(state, bytes, len, why, why_size);
    if (rc != 0) return rc;
    if (kw_lock_prefix_is_set(state)) return reject_lock_prefix(why, why_size);
    (void)kw_lock_prefix_drop(state);
    return 0;
}

static const struct kw_meta_record *level_record(unsigned level) {
    static unsigned char value[KW_LEVEL_VALUE];
    static struct kw_meta_record record;
    record = kw_meta_record_level(value, level);
    return &record;
}

const struct kw_raft_state_machine kw_meta_machine = {
    .create = kw_meta_state_new,
    .destroy = kw_meta_state_free,
    .begin_entry = kw_entry_begin,
    .add_record = kw_meta_record_encode,
    .end_entry = kw_entry_end,
    .record_size = record_size,
    .result_size = sizeof(struct kw_meta_record_result),
    .nop = &(const struct kw_meta_record){.type = KW_META_RECORD_NOP},
    .apply = apply,
    .load = load,
    .freeze = kw_meta_snapshot_take,
    .image_pieces = kw_meta_snapshot_pieces,
    .free_image = kw_meta_snapshot_free,
    .supported_level = kw_format_level,
    .active_level = kw_meta_state_level,
    .level_record = level_record,
};
