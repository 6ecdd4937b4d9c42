/*
 * Restores a backup from a sequence of records, each with one part:
 *
 *   u32 part number, u32 part count, u64 total size, data
 *
 * Parts accumulate in a table that snapshots include. After the last part, the image is loaded like a snapshot and
 * replaces the state. Part 0 restarts the restore, and an invalid or out-of-order part aborts it.
 *
 * The log index and the proxy registrations are not restored. The deduplication caches of both states are merged.
 *
 * MERGE records are for a restore that also replaces the Redis data, usually of another cluster. They take the
 * settings, users, key families and scripts from the backup. Everything that describes the running cluster stays: its
 * slot map, shard IDs, event history, operations and locks. A lock therefore never gets a second holder.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/keyspace/families.h"
#include "meta/history/state/history_internal.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/internal.h"
#include "raft/pages/bytes.h"

enum { PART_BYTES = 512 * 1024, PART_HEADER = 16 };

/* Upper bound on the size of a backup. */
#define TOTAL_MAX (UINT64_C(1) << 40)

struct part {
    uint64_t nth, parts, total;
    const unsigned char *bytes; /* borrowed */
    size_t len;
};

static uint64_t parts_of(uint64_t total) {
    return (total + PART_BYTES - 1) / PART_BYTES;
}

static size_t part_len(uint64_t total, uint64_t nth) {
    uint64_t left = total - nth * PART_BYTES;
    return (size_t)(left < PART_BYTES ? left : PART_BYTES);
}

bool kw_meta_machine_restore_part(struct kw_meta_record *out, struct kw_str *scratch, const void *bytes, size_t len,
                                  unsigned nth) {
    uint64_t parts = parts_of(len);
    if (nth >= parts) return false;
    size_t part = part_len(len, nth);
    kw_str_clear(scratch);
    kw_str_append_number(scratch, 4, nth);
    kw_str_append_number(scratch, 4, parts);
    kw_str_append_number(scratch, 8, len);
    kw_str_append(scratch, (const char *)bytes + (size_t)nth * PART_BYTES, part);
    *out = (struct kw_meta_record){.type = KW_META_RECORD_RESTORE, .value = scratch->data, .value_len = scratch->len};
    return true;
}

static bool read_part(struct part *part, const struct kw_meta_record *record) {
    struct kw_reader reader = kw_reader_of(record->value, record->value_len);
    part->nth = kw_reader_number(&reader, 4);
    part->parts = kw_reader_number(&reader, 4);
    part->total = kw_reader_number(&reader, 8);
    part->bytes = reader.at;
    part->len = kw_reader_left(&reader);
    return !reader.bad && part->total > 0 && part->total <= TOTAL_MAX && part->parts == parts_of(part->total) &&
           part->nth < part->parts && part->len == part_len(part->total, part->nth);
}

void kw_meta_machine_restore_drop_parts(struct kw_meta_state *state) {
    if (kw_pages_table_count(state->parts) == 0) return;
    kw_pages_table_free(state->parts);
    state->parts = kw_pages_table_new();
    state->parts_total = 0;
}

static void store_part(struct kw_meta_state *state, const struct part *part) {
    unsigned char key[4];
    kw_put32(key, (uint32_t)part->nth);
    kw_pages_table_put(state->parts, key, sizeof(key), part->bytes, part->len, 0);
    state->parts_total = part->total;
}

/* Returns false if the part is missing or has the wrong size. */
static bool find_part(const struct kw_meta_state *state, uint64_t nth, struct kw_pages_table_item *item) {
    unsigned char key[4];
    kw_put32(key, (uint32_t)nth);
    return kw_pages_table_get(state->parts, key, sizeof(key), item) &&
           item->value_len == part_len(state->parts_total, nth);
}

bool kw_meta_machine_restore_parts_valid(const struct kw_meta_state *state) {
    uint64_t count = kw_pages_table_count(state->parts), parts = parts_of(state->parts_total);
    if (count == 0) return state->parts_total == 0;
    if (state->parts_total > TOTAL_MAX || count >= parts) return false;
    for (uint64_t nth = 0; nth < count; nth++) {
        struct kw_pages_table_item item;
        if (!find_part(state, nth, &item)) return false;
    }
    return true;
}

/* Concatenates all parts into a buffer that the caller frees. */
static unsigned char *join_parts(const struct kw_meta_state *state) {
    unsigned char *bytes = kw_malloc((size_t)state->parts_total);
    for (uint64_t nth = 0; nth < parts_of(state->parts_total); nth++) {
        struct kw_pages_table_item item;
        bool found = find_part(state, nth, &item);
        KW_ASSERT(found);
        memcpy(bytes + nth * PART_BYTES, item.value, item.value_len);
    }
    return bytes;
}

/* Keeps this service's cached results, so that a retried RESTORE is not rejected. */
static void merge_requests(struct kw_meta_state *to, const struct kw_meta_state *from) {
    for (size_t i = 0; i < kw_dedup_count(&from->requests); i++) {
        const unsigned char *id;
        struct kw_meta_record_result result, known;
        kw_dedup_row(&from->requests, i, &id, &result);
        if (!kw_dedup_find(&to->requests, id, &known)) kw_dedup_add(&to->requests, id, &result);
    }
}

/*
 * Returns a version above all that followed `saved` in the service that wrote the backup. The fixed gap is the same for
 * each restore of one backup, so it is only the fallback for a wall clock that is behind the backup.
 */
static uint64_t skip_lost_versions(uint64_t saved, uint64_t floor) {
    return saved < floor ? floor : saved + KW_META_RESTORE_GAP;
}

static void swap_tables(struct kw_pages_table **a, struct kw_pages_table **b) {
    struct kw_pages_table *first = *a;
    *a = *b;
    *b = first;
}

/* Replaces the state with the loaded backup. */
static void activate_backup(struct kw_meta_state *state, struct kw_meta_state *backup) {
    swap_tables(&state->tables[KW_META_PROXIES], &backup->tables[KW_META_PROXIES]);
    backup->index = state->index;
    backup->level = state->level;
    backup->recovery_epoch++;
    uint64_t floor = kw_meta_state_version_floor(state), saved_clock = backup->clock;
    backup->clock = skip_lost_versions(backup->clock, floor);
    if (backup->clock < state->clock) backup->clock = state->clock;
    /* A lock may have changed owners after the backup, so its old token must not become valid again. */
    kw_lock_store_reissue_tokens(backup, backup->clock - saved_clock);
    /* The map was just loaded, so it has no other references. */
    if (backup->map->version > 0) backup->map->version = skip_lost_versions(backup->map->version, floor);
    /* A replica may have left its in-sync set after the backup. */
    for (unsigned i = 0; i < backup->map->node_count; i++) kw_map_node_forget_sync(&backup->map->nodes[i]);
    backup->touched = true;
    kw_meta_machine_restore_drop_parts(backup);
    merge_requests(backup, state);
    kw_meta_machine_replace(state, backup);
    kw_history_table_on_restore(state);
}

/* ---- MERGE */

/* Copies the records that are newer than the version `after`. They get new versions, so that proxies reread them. */
static void copy_records(struct kw_meta_state *state, const struct kw_meta_state *backup, enum kw_meta_table table,
                         uint64_t after) {
    struct kw_pages_table_item item;
    for (uint64_t cursor = 0; kw_pages_table_next(backup->tables[table], &cursor, &item);) {
        if (item.version <= after) continue;
        kw_pages_table_put(state->tables[table], item.key, item.key_len, item.value, item.value_len,
                           kw_meta_state_next_version(state));
    }
}

/*
 * If the list were missing, the running proxies would write their families back. The event makes the list replace that
 * of the Redis nodes. Keys that are moving need the families of their change.
 */
static void merge_families(struct kw_meta_state *state, const struct kw_meta_state *backup) {
    struct kw_pages_table *table = state->tables[KW_META_FAMILIES];
    struct kw_pages_table_item saved, current;
    if (kw_meta_state_get(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE, &current) ||
        (!kw_meta_state_get(backup, KW_META_FAMILIES, KW_FAMILIES_ROW, &saved) &&
         !kw_meta_state_get(state, KW_META_FAMILIES, KW_FAMILIES_ROW, &current)))
        return;
    kw_pages_table_put(table, KW_FAMILIES_EVENT, strlen(KW_FAMILIES_EVENT), "", 0, kw_meta_state_next_version(state));
    kw_pages_table_put(table, KW_FAMILIES_ROW, strlen(KW_FAMILIES_ROW), saved.value, saved.value_len,
                       kw_meta_state_next_version(state));
}

static void merge_backup(struct kw_meta_state *state, struct kw_meta_state *backup) {
    uint64_t clock = skip_lost_versions(backup->clock, kw_meta_state_version_floor(state));
    if (state->clock < clock) state->clock = clock;
    if (state->recovery_epoch < backup->recovery_epoch) state->recovery_epoch = backup->recovery_epoch;
    state->recovery_epoch++;
    state->touched = true;

    kw_pages_table_free(state->tables[KW_META_CONFIG]);
    state->tables[KW_META_CONFIG] = kw_pages_table_new();
    copy_records(state, backup, KW_META_CONFIG, 0);
    copy_records(state, backup, KW_META_USERS, 0); /* a backup without users must not open the cluster */
    copy_records(state, backup, KW_META_SCRIPTS, kw_meta_state_version(backup, KW_META_SCRIPTS, KW_SCRIPTS_FLUSH_KEY));
    merge_families(state, backup);
    kw_meta_machine_restore_drop_parts(state);
    kw_history_append(state, &(struct kw_event){.type = KW_EVENT_META_RESTORED, .numbers = {state->recovery_epoch}});
}

/* ---- applying the records */

static bool restore(struct kw_meta_state *state, bool merge) {
    struct kw_meta_state *backup = kw_meta_state_new();
    char why[128];
    unsigned char *bytes = join_parts(state);
    int rc = kw_meta_machine_load(backup, bytes, (size_t)state->parts_total, why, sizeof(why));
    KW_ASSERT(rc != KW_ENOMEM); /* members must not diverge */
    kw_free(bytes);
    bool ok = rc == 0 && backup->level <= state->level; /* same result as on a member that cannot load it */
    if (ok) (merge ? merge_backup : activate_backup)(state, backup);
    kw_meta_state_free(backup);
    return ok;
}

void kw_meta_machine_restore_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                                   struct kw_meta_record_result *result) {
    struct part part;
    bool merge = record->type == KW_META_RECORD_MERGE;
    if (state->touched && !merge) {
        result->code = KW_ECONFLICT;
        return;
    }
    bool ok = read_part(&part, record);
    if (ok && part.nth == 0) kw_meta_machine_restore_drop_parts(state);
    ok = ok && part.nth == kw_pages_table_count(state->parts) && (part.nth == 0 || part.total == state->parts_total);
    if (ok) store_part(state, &part);
    if (ok && part.nth + 1 == part.parts) ok = restore(state, merge);
    if (!ok) {
        kw_meta_machine_restore_drop_parts(state);
        result->code = KW_EINVALID;
    } else if (part.nth + 1 == part.parts) {
        result->version = state->recovery_epoch;
    }
}
