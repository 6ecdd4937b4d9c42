/*
 * Connects the state machine to the Raft node, and loads snapshots. Loading builds and validates a separate state, and
 * swaps it in at the end, so a failure changes nothing.
 */
#include "base/error.h"
#include "meta/locks/prefix/state/emulation.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/internal.h"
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

/* Prepares the tables of a snapshot for use. Returns what is wrong with them, or NULL. */
static const char *adopt_tables(struct kw_meta_state *state) {
    if (!kw_meta_machine_restore_parts_valid(state)) return "invalid backup parts";
    if (!kw_lock_store_is_valid(state)) return "invalid lock state";
    return kw_emulation_state_adopt(state) ? NULL : "invalid keys under the lock prefix";
}

int kw_meta_machine_load(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size) {
    struct kw_meta_state *fresh = kw_meta_state_new();
    int rc = kw_meta_snapshot_read(fresh, bytes, len, why, why_size);
    const char *defect = rc == 0 ? adopt_tables(fresh) : NULL;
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

static int apply(struct kw_meta_state *state, uint64_t index, const void *entry, size_t len,
                 kw_meta_record_result_fn *fn, void *ctx, char *why, size_t why_size) {
    int rc = kw_meta_machine_apply(state, index, entry, len, fn, ctx);
    if (rc == KW_EUNKNOWN) kw_format_level_advice(why, why_size, kw_entry_since(entry, len));
    return rc;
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
    .load = kw_meta_machine_load,
    .freeze = kw_meta_snapshot_take,
    .image_pieces = kw_meta_snapshot_pieces,
    .free_image = kw_meta_snapshot_free,
    .supported_level = kw_format_level,
    .active_level = kw_meta_state_level,
    .level_record = level_record,
};
