/*
 * Fuzzes log records and entries, as another version or a corrupt disk might produce them. The input is tried as one
 * record (which must round-trip), as an entry, and as the records of a valid entry. That entry is applied: the state
 * must survive a snapshot, and applying it again must deduplicate every request.
 */
#include <stdint.h>
#include <string.h>

#include "base/base.h"
#include "base/error.h"
#include "base/str.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/lock_prefix.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/snapshot.h"
#include "meta/state/state.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void write_image(struct kw_str *out, struct kw_meta_state *meta) {
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
}

static bool bytes_equal(const struct kw_str *str, const void *bytes, size_t len) {
    return str->len == len && str->data && bytes && memcmp(str->data, bytes, len) == 0;
}

static void check_snapshot(struct kw_meta_state *meta) {
    struct kw_str bytes = {0}, again = {0};
    struct kw_meta_state *fresh = kw_meta_state_new();
    char why[128];
    write_image(&bytes, meta);
    KW_ASSERT(kw_meta_machine_load(fresh, bytes.data, bytes.len, why, sizeof(why)) == 0);
    write_image(&again, fresh);
    KW_ASSERT(bytes_equal(&bytes, again.data, again.len));
    kw_meta_state_free(fresh);
    kw_str_deinit(&bytes);
    kw_str_deinit(&again);
}

struct results {
    unsigned count;
    struct kw_meta_record_result row[KW_META_RECORD_BATCH_MAX];
};

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    struct results *results = ctx;
    KW_ASSERT(nth == results->count && nth < KW_META_RECORD_BATCH_MAX);
    results->row[results->count++] = *result;
}

/* Returns the number of consecutive records that can be applied, and stores their total size in *len. */
static unsigned count_records(const uint8_t *data, size_t size, size_t *len) {
    struct kw_meta_record record;
    unsigned count = 0;
    size_t used;
    for (*len = 0; count < KW_META_RECORD_BATCH_MAX && *len < size; *len += used, count++) {
        if (kw_meta_record_decode(&record, data + *len, size - *len, &used) != 0 || kw_lock_prefix_is_command(&record))
            break;
    }
    return count;
}

/* A repeated ACQUIRE reports the current state of its claims. */
static bool has_final_result(const struct kw_meta_record *record) {
    struct kw_lock_request request;
    return record->type != KW_META_RECORD_LOCK || !kw_lock_request_read(&request, record->value, record->value_len) ||
           request.op != KW_LOCK_ACQUIRE;
}

/* No client reuses a request ID. An ACQUIRE that does can replace the cached result of another request. */
static bool loses_request_id(struct kw_entry_reader rest, const struct kw_meta_record *record) {
    struct kw_meta_record later;
    while (kw_entry_next(&rest, &later) > 0) {
        if (memcmp(later.request_id, record->request_id, KW_REQUEST_ID_SIZE) == 0 && !has_final_result(&later))
            return true;
    }
    return false;
}

static void apply_records(const uint8_t *data, size_t size) {
    static struct results first, again;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str entry = {0};
    size_t len;
    unsigned count = count_records(data, size, &len);
    first.count = again.count = 0;
    kw_entry_begin(&entry, size);
    kw_str_append(&entry, data, len);
    kw_entry_end(&entry, count);
    KW_ASSERT(entry.len % 8 == 0);
    KW_ASSERT(kw_meta_machine_apply(meta, 3, entry.data, entry.len, store_result, &first) == 0 && first.count == count);
    KW_ASSERT(kw_meta_state_index(meta) == 3);
    check_snapshot(meta);
    KW_ASSERT(kw_meta_machine_apply(meta, 5, entry.data, entry.len, store_result, &again) == 0 && again.count == count);
    check_snapshot(meta);

    struct kw_entry_reader reader;
    struct kw_meta_record record;
    KW_ASSERT(kw_entry_open(&reader, entry.data, entry.len) == 0);
    for (unsigned i = 0; kw_entry_next(&reader, &record) > 0; i++) {
        static const unsigned char none[KW_REQUEST_ID_SIZE];
        if (memcmp(record.request_id, none, sizeof(none)) == 0 || !has_final_result(&record)) continue;
        if (loses_request_id(reader, &record)) continue;
        if (kw_meta_state_recovery_epoch(meta) > 0) break; /* a restore replaces the cached results */
        KW_ASSERT(first.row[i].code == again.row[i].code && first.row[i].version == again.row[i].version);
    }
    kw_meta_state_free(meta);
    kw_str_deinit(&entry);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_meta_record record;
    struct kw_str bytes = {0};
    size_t used;
    if (kw_meta_record_decode(&record, data, size, &used) == 0) {
        KW_ASSERT(used <= size);
        kw_meta_record_encode(&bytes, &record);
        KW_ASSERT(bytes_equal(&bytes, data, used));
        (void)kw_meta_record_check(&record);
    }
    kw_str_deinit(&bytes);

    struct kw_entry_reader reader;
    if (kw_entry_open(&reader, data, size) == 0) {
        unsigned left = reader.left;
        while (kw_entry_next(&reader, &record) > 0) KW_ASSERT(left-- > 0);
    }
    apply_records(data, size);
    return 0;
}
