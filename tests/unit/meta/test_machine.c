/*
 * Tests the replicated state machine: the result of each record type, request deduplication, deterministic replay
 * across snapshots, and backup and restore.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "meta/machine/machine.h"
#include "meta/state/dedup.h"
#include "meta/state/entry.h"
#include "meta/state/map_internal.h"
#include "meta/state/snapshot.h"
#include "meta/state/state.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

/* ---- helpers ---- */

enum { RESULTS_MAX = KW_META_RECORD_BATCH_MAX };

struct results {
    unsigned count;
    struct kw_meta_record_result row[RESULTS_MAX];
};

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    struct results *results = ctx;
    assert_int_equal(nth, results->count);
    results->row[results->count++] = *result;
}

static uint64_t wall_clock_ms; /* the timestamp of the entries that apply() writes */

static struct kw_meta_record_result apply(struct kw_meta_state *meta, uint64_t index,
                                          const struct kw_meta_record *record) {
    struct kw_str entry = {0};
    struct results results = {0};
    kw_entry_begin(&entry, wall_clock_ms);
    kw_meta_record_encode(&entry, record);
    kw_entry_end(&entry, 1);
    assert_int_equal(kw_meta_machine_apply(meta, index, entry.data, entry.len, store_result, &results), 0);
    assert_int_equal(results.count, 1);
    assert_true(kw_meta_state_index(meta) == index);
    kw_str_deinit(&entry);
    return results.row[0];
}

/* Applies at the next index. */
static struct kw_meta_record_result next(struct kw_meta_state *meta, const struct kw_meta_record *record) {
    return apply(meta, kw_meta_state_index(meta) + 1, record);
}

static void assert_result(struct kw_meta_record_result result, int code, uint64_t version) {
    if (result.code != code || result.version != version) {
        fail_msg("result %d, version %llu; expected %d, %llu", result.code, (unsigned long long)result.version, code,
                 (unsigned long long)version);
    }
}

static struct kw_meta_record put_of(unsigned table, const char *key, const char *value, uint64_t expect) {
    return (struct kw_meta_record){.type = KW_META_RECORD_PUT,
                                   .table = table,
                                   .expect = expect,
                                   .key = key,
                                   .key_len = strlen(key),
                                   .value = value,
                                   .value_len = strlen(value)};
}

static struct kw_meta_record_result put(struct kw_meta_state *meta, unsigned table, const char *key, const char *value,
                                        uint64_t expect) {
    struct kw_meta_record record = put_of(table, key, value, expect);
    return next(meta, &record);
}

static struct kw_meta_record_result del(struct kw_meta_state *meta, unsigned table, const char *key, uint64_t expect) {
    struct kw_meta_record record = put_of(table, key, "", expect);
    record.type = KW_META_RECORD_DELETE;
    return next(meta, &record);
}

static void assert_value(const struct kw_meta_state *meta, enum kw_meta_table table, const char *key,
                         const char *value) {
    struct kw_pages_table_item item;
    bool found = kw_pages_table_get(kw_meta_state_table(meta, table), key, strlen(key), &item);
    assert_int_equal(found, value != NULL);
    if (!value) return;
    assert_int_equal(item.value_len, strlen(value));
    assert_memory_equal(item.value, value, item.value_len);
}

static void serialize(struct kw_str *out, struct kw_meta_state *meta) {
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    kw_str_clear(out);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    assert_int_equal(out->len, kw_meta_snapshot_bytes(image));
    kw_meta_snapshot_free(image);
}

static void assert_same_bytes(struct kw_meta_state *a, struct kw_meta_state *b) {
    struct kw_str one = {0}, other = {0};
    serialize(&one, a);
    serialize(&other, b);
    assert_int_equal(one.len, other.len);
    assert_memory_equal(one.data, other.data, one.len);
    kw_str_deinit(&one);
    kw_str_deinit(&other);
}

static int load(struct kw_meta_state *meta, const void *bytes, size_t len, char *why, size_t why_size) {
    unsigned char *exact = kw_malloc(len);
    memcpy(exact, bytes, len);
    int rc = kw_meta_machine_load(meta, exact, len, why, why_size);
    kw_free(exact);
    return rc;
}

/* Returns a copy of the state loaded from a snapshot. */
static struct kw_meta_state *reload(struct kw_meta_state *meta) {
    struct kw_str bytes = {0};
    struct kw_meta_state *fresh = kw_meta_state_new();
    char why[128] = "";
    serialize(&bytes, meta);
    if (load(fresh, bytes.data, bytes.len, why, sizeof(why)) != 0) fail_msg("%s", why);
    kw_str_deinit(&bytes);
    return fresh;
}

/* ---- tables ---- */

static void test_compare_and_set(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_result(put(meta, KW_META_CONFIG, "a", "1", KW_EXPECT_ABSENT), 0, 1);
    assert_result(put(meta, KW_META_CONFIG, "a", "2", KW_EXPECT_ABSENT), KW_ECONFLICT, 1);
    assert_value(meta, KW_META_CONFIG, "a", "1");
    assert_result(put(meta, KW_META_CONFIG, "a", "3", 1), 0, 3);
    assert_result(put(meta, KW_META_CONFIG, "a", "4", 1), KW_ECONFLICT, 3);
    assert_result(put(meta, KW_META_CONFIG, "a", "5", KW_EXPECT_ANY), 0, 5);
    assert_result(put(meta, KW_META_CONFIG, "b", "6", 5), KW_ECONFLICT, 0);
    assert_value(meta, KW_META_CONFIG, "a", "5");
    assert_value(meta, KW_META_CONFIG, "b", NULL);
    assert_value(meta, KW_META_NODE_CONFIG, "a", NULL);

    assert_result(del(meta, KW_META_CONFIG, "a", 4), KW_ECONFLICT, 5);
    assert_result(del(meta, KW_META_CONFIG, "a", KW_EXPECT_ABSENT), KW_ECONFLICT, 5);
    assert_value(meta, KW_META_CONFIG, "a", "5");
    assert_result(del(meta, KW_META_CONFIG, "a", 5), 0, 9);
    assert_result(del(meta, KW_META_CONFIG, "a", 5), KW_ECONFLICT, 0);
    assert_result(del(meta, KW_META_CONFIG, "a", KW_EXPECT_ANY), KW_EUNKNOWN, 0);
    assert_result(apply(meta, 50, &(struct kw_meta_record){.type = KW_META_RECORD_NOP}), 0, 0);
    assert_result(put(meta, KW_META_CONFIG, "a", "7", KW_EXPECT_ABSENT), 0, 51);
    kw_meta_state_free(meta);
}

static void test_rejects_invalid_writes(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    char *big = kw_calloc(65 * 1024 + 1, 1);
    memset(big, 'x', 65 * 1024);
    assert_result(put(meta, KW_META_CONFIG, "a", big, KW_EXPECT_ANY), KW_EINVALID, 0);
    assert_result(put(meta, KW_META_SCRIPTS, "a", big, KW_EXPECT_ANY), 0, 2);
    assert_result(put(meta, KW_META_CONFIG, "", "x", KW_EXPECT_ANY), KW_EINVALID, 0);
    assert_result(del(meta, KW_META_CONFIG, "", KW_EXPECT_ANY), KW_EINVALID, 0);
    assert_result(put(meta, KW_META_TABLE_COUNT, "a", "x", KW_EXPECT_ANY), KW_EINVALID, 0);
    assert_result(put(meta, 60000, "a", "x", KW_EXPECT_ANY), KW_EINVALID, 0);
    big[257] = '\0';
    assert_result(put(meta, KW_META_CONFIG, big, "x", KW_EXPECT_ANY), KW_EINVALID, 0);
    big[256] = '\0';
    assert_result(put(meta, KW_META_CONFIG, big, "x", KW_EXPECT_ANY), 0, 8);
    kw_free(big);
    kw_meta_state_free(meta);
}

static void test_full_table_rejects_new_keys(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    char key[32];
    for (unsigned i = 0; i < 1000; i++) {
        snprintf(key, sizeof(key), "op %u", i);
        assert_result(put(meta, KW_META_OPERATIONS, key, "step", KW_EXPECT_ABSENT), 0, i + 1);
    }
    assert_result(put(meta, KW_META_OPERATIONS, "one more", "step", KW_EXPECT_ANY), KW_ELIMIT, 0);
    assert_result(put(meta, KW_META_OPERATIONS, "op 7", "over", KW_EXPECT_ANY), 0, 1002);
    assert_result(put(meta, KW_META_NODE_CONFIG, "another table", "x", KW_EXPECT_ANY), 0, 1003);
    assert_result(del(meta, KW_META_OPERATIONS, "op 8", KW_EXPECT_ANY), 0, 1004);
    assert_result(put(meta, KW_META_OPERATIONS, "one more", "step", KW_EXPECT_ANY), 0, 1005);
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_OPERATIONS)), 1000);
    kw_meta_state_free(meta);
}

/* Writes in the same entry get distinct versions, so compare-and-set can distinguish them. */
static void test_writes_in_one_entry_get_distinct_versions(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str entry = {0};
    struct results results = {0};
    struct kw_meta_record first = put_of(KW_META_NODE_CONFIG, "k", "first", KW_EXPECT_ANY),
                          second = put_of(KW_META_NODE_CONFIG, "k", "second", KW_EXPECT_ANY);
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, &first);
    kw_meta_record_encode(&entry, &second);
    kw_entry_end(&entry, 2);
    assert_int_equal(kw_meta_machine_apply(meta, 10, entry.data, entry.len, store_result, &results), 0);
    assert_int_equal(results.count, 2);
    assert_result(results.row[0], 0, 10);
    assert_result(results.row[1], 0, 11);
    assert_result(put(meta, KW_META_NODE_CONFIG, "k", "third", results.row[0].version), KW_ECONFLICT, 11);
    assert_result(put(meta, KW_META_NODE_CONFIG, "k", "third", results.row[1].version), 0, 12);
    kw_str_deinit(&entry);
    kw_meta_state_free(meta);
}

/* ---- fatal entries ---- */

static void test_unreadable_entries_change_nothing(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str entry = {0}, before = {0}, after = {0};
    struct results results = {0};
    struct kw_meta_record record = put_of(KW_META_CONFIG, "a", "1", KW_EXPECT_ANY);
    next(meta, &record);
    serialize(&before, meta);

    static const struct {
        unsigned type, version, count;
        int code;
    } cases[] = {{99, 1, 2, KW_EUNKNOWN}, {1, 2, 2, KW_EUNKNOWN}, {0, 1, 2, KW_EPROTOCOL}, {1, 1, 3, KW_EPROTOCOL}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) { /* only the second record is invalid */
        kw_entry_begin(&entry, 0);
        kw_meta_record_encode(&entry, &record);
        size_t second = entry.len;
        kw_meta_record_encode(&entry, &record);
        entry.data[second] = (char)cases[i].type;
        entry.data[second + 1] = (char)cases[i].version;
        kw_entry_end(&entry, cases[i].count);
        assert_int_equal(kw_meta_machine_apply(meta, 9, entry.data, entry.len, store_result, &results), cases[i].code);
    }
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, &record);
    kw_entry_end(&entry, 1);
    assert_int_equal(kw_meta_machine_apply(meta, 1, entry.data, entry.len, store_result, &results), KW_ERANGE);
    assert_int_equal(kw_meta_machine_apply(meta, 0, entry.data, entry.len, store_result, &results), KW_ERANGE);
    entry.data[entry.len - 1] ^= 1;
    assert_int_equal(kw_meta_machine_apply(meta, 9, entry.data, entry.len, store_result, &results), KW_EPROTOCOL);
    assert_int_equal(results.count, 0);
    serialize(&after, meta);
    assert_int_equal(before.len, after.len);
    assert_memory_equal(before.data, after.data, before.len);
    kw_str_deinit(&entry);
    kw_str_deinit(&before);
    kw_str_deinit(&after);
    kw_meta_state_free(meta);
}

/* ---- the map ---- */

static struct kw_map *sample_map(unsigned shards, uint64_t epoch) {
    struct kw_map *map = kw_map_new_try(shards);
    for (unsigned i = 0; i < shards; i++) {
        struct kw_map_node *node = &map->nodes[i];
        snprintf(node->id, sizeof(node->id), "%040u", i);
        snprintf(node->host, sizeof(node->host), "10.0.0.%u", i);
        node->port = 7000;
        node->primary = true;
        node->primary_index = (int)i;
        node->config_epoch = epoch;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && shards; slot++) map->owner[slot] = (int16_t)(slot % shards);
    map->version = 77;
    return map;
}

static struct kw_meta_record_result put_map(struct kw_meta_state *meta, unsigned shards, uint64_t epoch,
                                            uint64_t expect) {
    struct kw_map *map = sample_map(shards, epoch);
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, map);
    struct kw_meta_record_result result =
        next(meta, &(struct kw_meta_record){
                       .type = KW_META_RECORD_MAP, .expect = expect, .value = bytes.data, .value_len = bytes.len});
    kw_str_deinit(&bytes);
    kw_map_unref(map);
    return result;
}

static void test_map_updates_check_version(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_int_equal(kw_meta_state_map(meta)->version, 0);
    assert_result(put_map(meta, 3, 5, 1), KW_ECONFLICT, 0);
    assert_result(put_map(meta, 3, 5, 0), 0, 1);
    assert_int_equal(kw_meta_state_map(meta)->node_count, 3);
    assert_int_equal(kw_meta_state_map(meta)->highest_epoch, 5);
    struct kw_map *kept = kw_map_ref(kw_meta_state_map(meta));
    assert_result(put_map(meta, 2, 4, 0), KW_ECONFLICT, 1);
    assert_result(put_map(meta, 2, 4, 1), 0, 2);
    assert_int_equal(kw_meta_state_map(meta)->version, 2);
    assert_int_equal(kw_meta_state_map(meta)->highest_epoch, 5); /* never decreases */
    assert_result(put_map(meta, 0, 0, 2), KW_EINVALID, 0);       /* an empty map requires DETACH */
    struct kw_meta_record garbage = {.type = KW_META_RECORD_MAP, .expect = 2, .value = "garbage", .value_len = 7};
    assert_result(next(meta, &garbage), KW_EINVALID, 0);
    assert_int_equal(kw_meta_state_map(meta)->node_count, 2);

    struct kw_meta_record detach = {.type = KW_META_RECORD_DETACH, .expect = 1};
    assert_result(next(meta, &detach), KW_ECONFLICT, 2);
    detach.expect = KW_EXPECT_ANY;
    assert_result(next(meta, &detach), 0, 3);
    assert_int_equal(kw_meta_state_map(meta)->node_count, 0);
    assert_int_equal(kw_meta_state_map(meta)->version, 3);
    assert_int_equal(kw_meta_state_map(meta)->highest_epoch, 5);
    assert_result(put_map(meta, 4, 9, KW_EXPECT_ANY), 0, 4); /* as for ATTACH REPLACE */
    assert_int_equal(kw_meta_state_map(meta)->highest_epoch, 9);
    assert_int_equal(kept->version, 1); /* a referenced map is immutable */
    assert_int_equal(kept->node_count, 3);
    kw_map_unref(kept);
    kw_meta_state_free(meta);
}

/* ---- levels and groups ---- */

static struct kw_meta_record_result raise_level(struct kw_meta_state *meta, unsigned level) {
    unsigned char value[KW_LEVEL_VALUE];
    struct kw_meta_record record = kw_meta_record_level(value, level);
    return next(meta, &record);
}

static struct kw_meta_record group_of(struct kw_str *scratch, const struct kw_meta_record *parts, size_t count) {
    kw_str_clear(scratch);
    for (size_t i = 0; i < count; i++) kw_meta_record_encode(scratch, &parts[i]);
    return (struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = scratch->data, .value_len = scratch->len};
}

static struct kw_meta_record_result put_group(struct kw_meta_state *meta, const struct kw_meta_record *parts,
                                              size_t count) {
    struct kw_str scratch = {0};
    struct kw_meta_record record = group_of(&scratch, parts, count);
    struct kw_meta_record_result result = next(meta, &record);
    kw_str_deinit(&scratch);
    return result;
}

static void test_format_level_never_decreases(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_int_equal(kw_meta_state_level(meta), 1);
    assert_result(raise_level(meta, 2), 0, 2);
    assert_result(raise_level(meta, 1), KW_EINVALID, 0);
    assert_int_equal(kw_meta_state_level(meta), 2);
    struct kw_meta_state *fresh = reload(meta);
    assert_int_equal(kw_meta_state_level(fresh), 2);
    assert_same_bytes(meta, fresh);
    kw_meta_state_free(fresh);
    kw_meta_state_free(meta);
}

/* Models the last step of a failover, which writes the new map and the operation's progress atomically. */
static void test_group_is_atomic(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_map *map = sample_map(2, 5);
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, map);
    raise_level(meta, 2);
    put_map(meta, 3, 4, 0);
    assert_result(put(meta, KW_META_OPERATIONS, "failover 1", "takeover", KW_EXPECT_ABSENT), 0, 3);

    struct kw_meta_record parts[] = {
        {.type = KW_META_RECORD_MAP, .expect = 1, .value = bytes.data, .value_len = bytes.len},
        put_of(KW_META_OPERATIONS, "failover 1", "mapped", 2),
        put_of(KW_META_CONFIG, "a", "1", KW_EXPECT_ABSENT),
    };
    assert_result(put_group(meta, parts, 3), KW_ECONFLICT, 1); /* the operation is at version 3 */
    assert_int_equal(kw_meta_state_map(meta)->version, 1);
    assert_value(meta, KW_META_OPERATIONS, "failover 1", "takeover");
    assert_value(meta, KW_META_CONFIG, "a", NULL);
    parts[1].expect = 3;
    parts[0].expect = 7;
    assert_result(put_group(meta, parts, 3), KW_ECONFLICT, 0); /* index of the first failure */
    parts[0].expect = 1;
    assert_result(put_group(meta, parts, 3), 0, 7);
    assert_int_equal(kw_meta_state_map(meta)->version, 2);
    assert_int_equal(kw_meta_state_map(meta)->node_count, 2);
    assert_value(meta, KW_META_OPERATIONS, "failover 1", "mapped");
    assert_value(meta, KW_META_CONFIG, "a", "1");

    parts[0].expect = 2;
    parts[0].value_len = 7; /* invalid map */
    assert_result(put_group(meta, parts, 1), KW_EINVALID, 0);
    struct kw_meta_record gone[] = {put_of(KW_META_CONFIG, "a", "2", KW_EXPECT_ANY),
                                    put_of(KW_META_CONFIG, "b", "", KW_EXPECT_ANY)};
    gone[1].type = KW_META_RECORD_DELETE;
    assert_result(put_group(meta, gone, 2), KW_EUNKNOWN, 1);
    assert_value(meta, KW_META_CONFIG, "a", "1");
    kw_str_deinit(&bytes);
    kw_map_unref(map);
    kw_meta_state_free(meta);
}

static void test_group_checks_total_capacity(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    char key[32];
    raise_level(meta, 2);
    for (unsigned i = 0; i < 999; i++) {
        snprintf(key, sizeof(key), "op %u", i);
        put(meta, KW_META_OPERATIONS, key, "step", KW_EXPECT_ABSENT);
    }
    struct kw_meta_record parts[] = {put_of(KW_META_OPERATIONS, "one more", "x", KW_EXPECT_ANY),
                                     put_of(KW_META_OPERATIONS, "and one", "x", KW_EXPECT_ANY)};
    assert_result(put_group(meta, parts, 2), KW_ELIMIT, 0);
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_OPERATIONS)), 999);
    assert_result(put_group(meta, parts, 1), 0, 1002);
    kw_meta_state_free(meta);
}

/* ---- requests ---- */

static void set_id(struct kw_meta_record *record, uint64_t number) {
    kw_put64(record->request_id, number);
    record->request_id[KW_REQUEST_ID_SIZE - 1] = 1;
}

static void test_request_is_idempotent(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_meta_record record = put_of(KW_META_NODE_CONFIG, "k", "mine", KW_EXPECT_ABSENT);
    set_id(&record, 1);
    assert_result(next(meta, &record), 0, 1);
    assert_result(del(meta, KW_META_NODE_CONFIG, "k", KW_EXPECT_ANY), 0, 2);
    assert_result(next(meta, &record), 0, 1); /* cached result, no write */
    assert_value(meta, KW_META_NODE_CONFIG, "k", NULL);
    set_id(&record, 2);
    record.expect = 44;
    assert_result(next(meta, &record), KW_ECONFLICT, 0); /* rejections are cached too */
    put(meta, KW_META_NODE_CONFIG, "k", "x", KW_EXPECT_ANY);
    record.expect = KW_EXPECT_ANY;
    assert_result(next(meta, &record), KW_ECONFLICT, 0);
    struct kw_meta_state *fresh = reload(meta);
    assert_result(next(fresh, &record), KW_ECONFLICT, 0);
    set_id(&record, 1);
    assert_result(next(fresh, &record), 0, 1);
    set_id(&record, 3);
    assert_result(next(fresh, &record), 0, 9);
    kw_meta_state_free(fresh);
    kw_meta_state_free(meta);
}

/* Applies one entry of `count` writes with consecutive request IDs, starting at `first`. */
static void apply_ids(struct kw_meta_state *meta, uint64_t first, unsigned count, struct results *results) {
    struct kw_str entry = {0};
    results->count = 0;
    kw_entry_begin(&entry, 0);
    for (unsigned i = 0; i < count; i++) {
        struct kw_meta_record record = put_of(KW_META_NODE_CONFIG, "counter", "x", KW_EXPECT_ANY);
        set_id(&record, first + i);
        kw_meta_record_encode(&entry, &record);
    }
    kw_entry_end(&entry, count);
    uint64_t index = kw_meta_state_index(meta) + 1;
    assert_int_equal(kw_meta_machine_apply(meta, index, entry.data, entry.len, store_result, results), 0);
    kw_str_deinit(&entry);
}

/* The cached result includes the index of the first failed write. */
static void test_group_is_idempotent(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str scratch = {0};
    struct kw_meta_record parts[] = {put_of(KW_META_CONFIG, "a", "1", KW_EXPECT_ABSENT),
                                     put_of(KW_META_CONFIG, "b", "1", KW_EXPECT_ABSENT)};
    raise_level(meta, 2);
    struct kw_meta_record record = group_of(&scratch, parts, 2);
    set_id(&record, 1);
    assert_result(next(meta, &record), 0, 3);
    assert_result(next(meta, &record), 0, 3);
    del(meta, KW_META_CONFIG, "a", KW_EXPECT_ANY);
    set_id(&record, 2);
    assert_result(next(meta, &record), KW_ECONFLICT, 1);
    del(meta, KW_META_CONFIG, "b", KW_EXPECT_ANY);
    struct kw_meta_state *fresh = reload(meta);
    assert_result(next(fresh, &record), KW_ECONFLICT, 1);
    kw_meta_state_free(fresh);
    kw_meta_state_free(meta);
    kw_str_deinit(&scratch);
}

static void test_oldest_results_are_evicted(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new(), *fresh = NULL;
    static struct results results;
    enum { ROUNDS = 160, BATCH = 512 }; /* exceeds the result cache */
    for (uint64_t i = 0; i < ROUNDS; i++) {
        apply_ids(meta, i * BATCH, BATCH, &results);
        if (i == 40) fresh = reload(meta);
        if (i > 40) apply_ids(fresh, i * BATCH, BATCH, &results);
    }
    assert_same_bytes(meta, fresh);
    uint64_t last = ROUNDS * BATCH - 1, oldest = last + 1 - KW_DEDUP_MAX;
    for (uint64_t first = oldest; first < last; first += BATCH) { /* all still cached */
        apply_ids(meta, first, BATCH, &results);
        for (unsigned i = 0; i < BATCH; i++) assert_result(results.row[i], 0, first + i + 1);
    }
    struct kw_meta_record record = put_of(KW_META_NODE_CONFIG, "counter", "x", KW_EXPECT_ANY);
    set_id(&record, last);
    assert_result(next(meta, &record), 0, last + 1);
    set_id(&record, oldest);
    assert_result(next(meta, &record), 0, oldest + 1);
    set_id(&record, oldest - 1); /* evicted, so it runs again */
    assert_result(next(meta, &record), 0, last + 2);
    set_id(&record, oldest); /* evicted by the previous request */
    assert_result(next(meta, &record), 0, last + 3);
    assert_in_range(kw_meta_state_bytes(meta), 65536 * 25, 65536 * 40);
    kw_meta_state_free(meta);
    kw_meta_state_free(fresh);
}

/* ---- deterministic replay ---- */

static uint64_t seed;

static uint32_t pick(uint32_t below) {
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)((seed >> 33) % below);
}

/* Appends up to four writes, possibly to the same key. */
static void random_parts(struct kw_str *out) {
    for (unsigned i = pick(5); i > 0; i--) {
        char key[32];
        snprintf(key, sizeof(key), "key %u", pick(20));
        struct kw_meta_record part =
            put_of(pick(KW_META_TABLE_COUNT), key, "together", pick(3) ? KW_EXPECT_ANY : pick(100));
        if (pick(4) == 0) part.type = pick(4) ? KW_META_RECORD_DELETE : KW_META_RECORD_DETACH;
        kw_meta_record_encode(out, &part);
    }
}

/* Returns a random, possibly invalid record that points into `scratch`. */
static struct kw_meta_record random_record(struct kw_str *scratch, const struct kw_meta_state *meta) {
    static char value[70000];
    struct kw_meta_record record = {.type = (enum kw_meta_record_type)(1 + pick(KW_META_RECORD_LEVEL)),
                                    .table = pick(KW_META_TABLE_COUNT + 1)};
    uint64_t map_version = kw_meta_state_map(meta)->version;
    if (pick(10) < 7) record.type = pick(3) ? KW_META_RECORD_PUT : KW_META_RECORD_DELETE;
    record.expect = pick(4) ? KW_EXPECT_ANY : pick(100);
    if (record.type == KW_META_RECORD_MAP || record.type == KW_META_RECORD_DETACH)
        record.expect = map_version + !pick(3);
    if (pick(2)) set_id(&record, pick(4000));
    memset(value, (int)pick(256), 100);
    record.value = value;
    record.value_len = pick(50) ? pick(250) : pick(sizeof(value));
    kw_str_clear(scratch);
    kw_str_printf(scratch, "key %u", pick(400));
    record.key_len = scratch->len;
    if (record.type == KW_META_RECORD_MAP && pick(4)) {
        struct kw_map *map = sample_map(1 + pick(5), pick(50));
        size_t at = scratch->len;
        kw_map_codec_encode(scratch, map);
        record.value = scratch->data + at;
        record.value_len = scratch->len - at;
        kw_map_unref(map);
    }
    static unsigned char level[KW_LEVEL_VALUE];
    if (record.type == KW_META_RECORD_LEVEL) record = kw_meta_record_level(level, 2);
    if (record.type == KW_META_RECORD_GROUP) {
        size_t at = scratch->len;
        random_parts(scratch);
        record.value = scratch->data + at;
        record.value_len = scratch->len - at;
    }
    record.key = scratch->data;
    return record;
}

static void random_entry(struct kw_str *entry, const struct kw_meta_state *meta) {
    struct kw_str scratch = {0};
    unsigned count = pick(8);
    kw_entry_begin(entry, pick(1000));
    for (unsigned i = 0; i < count; i++) {
        struct kw_meta_record record = random_record(&scratch, meta);
        kw_meta_record_encode(entry, &record);
    }
    kw_entry_end(entry, count);
    kw_str_deinit(&scratch);
}

/* Applies a random log to two members, one of which reloads from snapshots. Their states must stay identical. */
static void replay(uint64_t log_seed, unsigned entries) {
    struct kw_meta_state *steady = kw_meta_state_new(), *reloading = kw_meta_state_new();
    struct kw_meta_snapshot *old = NULL;
    struct kw_str entry = {0}, bytes = {0};
    uint64_t index = 0;
    seed = log_seed;
    for (unsigned i = 0; i < entries; i++) {
        struct results a = {0}, b = {0};
        index += 1 + pick(3);
        random_entry(&entry, steady);
        assert_int_equal(kw_meta_machine_apply(steady, index, entry.data, entry.len, store_result, &a), 0);
        assert_int_equal(kw_meta_machine_apply(reloading, index, entry.data, entry.len, store_result, &b), 0);
        assert_int_equal(a.count, b.count);
        for (unsigned n = 0; n < a.count; n++) assert_result(a.row[n], b.row[n].code, b.row[n].version);
        if (pick(200) == 0) {
            struct kw_meta_state *fresh = reload(reloading);
            kw_meta_state_free(reloading);
            reloading = fresh;
            assert_same_bytes(steady, reloading);
        }
        if (pick(300) == 0) { /* hold a snapshot image across writes */
            kw_meta_snapshot_free(old);
            old = kw_meta_snapshot_take(steady);
        }
    }
    assert_same_bytes(steady, reloading);
    serialize(&bytes, steady);
    assert_true(kw_pages_hash(bytes.data, bytes.len, 0) != 0);
    kw_meta_snapshot_free(old);
    kw_meta_state_free(steady);
    kw_meta_state_free(reloading);
    kw_str_deinit(&entry);
    kw_str_deinit(&bytes);
}

static void test_replay_is_deterministic(void **state) {
    (void)state;
    replay(1, 4000);
    replay(2, 4000);
    replay(3, 1500);
}

/* ---- invalid snapshots ---- */

static struct kw_meta_state *sample_state(void) {
    struct kw_meta_state *meta = kw_meta_state_new();
    static char large[1500];
    struct kw_meta_record record = put_of(KW_META_CONFIG, "with an id", "x", KW_EXPECT_ANY);
    memset(large, 'l', sizeof(large) - 1);
    put(meta, KW_META_CONFIG, "a", "1", KW_EXPECT_ANY);
    put(meta, KW_META_SCRIPTS, "large", large, KW_EXPECT_ANY);
    put(meta, KW_META_PROXIES, "p1", "10.0.0.1 1.0", KW_EXPECT_ANY);
    put_map(meta, 2, 5, 0);
    set_id(&record, 5);
    next(meta, &record);
    return meta;
}

static void test_rejects_corrupt_snapshots(void **state) {
    (void)state;
    struct kw_meta_state *meta = sample_state(), *other = kw_meta_state_new();
    struct kw_str bytes = {0}, before = {0}, after = {0};
    char why[128];
    serialize(&bytes, meta);
    put(other, KW_META_NODE_CONFIG, "kept", "x", KW_EXPECT_ANY);
    serialize(&before, other);
    for (size_t len = 0; len < bytes.len; len++) {
        why[0] = '\0';
        assert_int_equal(load(other, bytes.data, len, why, sizeof(why)), KW_EPROTOCOL);
        assert_true(why[0] != '\0');
    }
    for (size_t i = 0; i < bytes.len; i++) {
        bytes.data[i] = (char)(bytes.data[i] ^ 0x20);
        assert_int_equal(load(other, bytes.data, bytes.len, why, sizeof(why)), KW_EPROTOCOL);
        bytes.data[i] = (char)(bytes.data[i] ^ 0x20);
    }
    kw_str_append(&bytes, "x", 1);
    assert_int_equal(load(other, bytes.data, bytes.len, why, sizeof(why)), KW_EPROTOCOL);
    serialize(&after, other); /* must be unchanged */
    assert_int_equal(before.len, after.len);
    assert_memory_equal(before.data, after.data, before.len);
    kw_str_deinit(&bytes);
    kw_str_deinit(&before);
    kw_str_deinit(&after);
    kw_meta_state_free(meta);
    kw_meta_state_free(other);
}

/* Each header has an invalid field and a valid checksum. */
static void test_rejects_forged_headers(void **state) {
    (void)state;
    static const struct {
        size_t at;
        unsigned size;
        uint64_t value;
        int code;
        const char *why;
    } forgeries[] = {
        {0, 1, 'X', KW_EPROTOCOL, "not a keyway-meta snapshot"},
        {6, 2, 99, KW_EUNKNOWN, "newer version"},
        {6, 2, 0, KW_EUNKNOWN, "newer version"},
        {68, 4, 7, KW_EPROTOCOL, "invalid values"}, /* the wrong minimum version */
        {8, 8, 7, KW_EPROTOCOL, "truncated"},
        {16, 8, UINT64_MAX, KW_EPROTOCOL, "invalid values"},
        {24, 8, UINT64_MAX, KW_EPROTOCOL, "invalid values"},
        {32, 8, UINT64_MAX, KW_EPROTOCOL, "invalid values"},
        {32, 8, 1, KW_EPROTOCOL, "ahead of the snapshot"},
        {40, 8, UINT64_MAX, KW_EPROTOCOL, "request history"},
        {40, 8, 0, KW_EPROTOCOL, "trailing data"},
        {40, 8, 2, KW_EPROTOCOL, "request history"},
        {48, 8, 1, KW_EPROTOCOL, "backup parts"},
        {56, 4, 2, KW_EUNKNOWN, "newer version"},
        {60, 4, 99, KW_EUNKNOWN, "newer version"},
        {60, 4, 3, KW_EPROTOCOL, "invalid values"},
        {64, 4, UINT32_MAX, KW_EPROTOCOL, "map"},
        {64, 4, 0, KW_EPROTOCOL, "map"},
        {68, 4, 1, KW_EPROTOCOL, "invalid values"},
    };
    struct kw_meta_state *meta = sample_state(), *other = kw_meta_state_new();
    struct kw_str bytes = {0};
    char why[128];
    for (size_t i = 0; i < KW_ARRAY_LEN(forgeries); i++) {
        serialize(&bytes, meta);
        kw_bytes_put(bytes.data + forgeries[i].at, forgeries[i].size, forgeries[i].value);
        kw_put64(bytes.data + 72, kw_pages_hash(bytes.data, 72, 0x6d657461));
        int rc = load(other, bytes.data, bytes.len, why, sizeof(why));
        if (rc != forgeries[i].code || !strstr(why, forgeries[i].why)) fail_msg("case %zu: %d, %s", i, rc, why);
    }
    kw_str_deinit(&bytes);
    kw_meta_state_free(meta);
    kw_meta_state_free(other);
}

static void test_load_survives_out_of_memory(void **state) {
    (void)state;
    struct kw_meta_state *meta = sample_state(), *other = kw_meta_state_new();
    struct kw_str bytes = {0};
    char why[128];
    int rc;
    long failures = 0;
    serialize(&bytes, meta);
    /* Skip the allocations of the empty state, which must not fail: 2 for the map and 2 per table. */
    for (long nth = 3 + 2 * (KW_META_TABLE_COUNT + 2);
         (rc = (kw_alloc_fail_nth(nth), load(other, bytes.data, bytes.len, why, sizeof(why)))) != 0; nth++) {
        assert_int_equal(rc, KW_ENOMEM);
        failures++;
    }
    kw_alloc_fail_nth(0);
    assert_true(failures > 10);
    assert_same_bytes(meta, other);
    kw_str_deinit(&bytes);
    kw_meta_state_free(meta);
    kw_meta_state_free(other);
}

/* ---- backup and restore ---- */

/* Returns a state whose backup has four parts. */
static struct kw_meta_state *large_state(void) {
    struct kw_meta_state *meta = sample_state();
    static char value[20000];
    char key[32];
    for (unsigned i = 0; i < 80; i++) {
        snprintf(key, sizeof(key), "script %u", i);
        memset(value, (int)(i + 1), sizeof(value) - 1);
        put(meta, KW_META_SCRIPTS, key, value, KW_EXPECT_ANY);
    }
    return meta;
}

static struct kw_meta_record_result restore_part(struct kw_meta_state *meta, const struct kw_str *image, unsigned nth,
                                                 uint64_t id) {
    struct kw_meta_record record;
    struct kw_str scratch = {0};
    assert_true(kw_meta_machine_restore_part(&record, &scratch, image->data, image->len, nth));
    if (id) set_id(&record, id);
    struct kw_meta_record_result result = next(meta, &record);
    kw_str_deinit(&scratch);
    return result;
}

static void assert_restored(const struct kw_meta_state *meta, struct kw_meta_state *from) {
    for (unsigned i = 0; i < KW_META_TABLE_COUNT; i++) {
        if (i == KW_META_PROXIES) continue;
        assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, (enum kw_meta_table)i)),
                         kw_pages_table_count(kw_meta_state_table(from, (enum kw_meta_table)i)) +
                             (i == KW_META_EVENTS));
    }
    assert_value(meta, KW_META_CONFIG, "a", "1");
    assert_true(kw_map_equal(kw_meta_state_map(meta), kw_meta_state_map(from)));
    uint64_t old_version = kw_meta_state_map(from)->version;
    assert_int_equal(kw_meta_state_map(meta)->version, old_version ? old_version + KW_META_RESTORE_GAP : 0);
    assert_int_equal(kw_meta_state_recovery_epoch(meta), kw_meta_state_recovery_epoch(from) + 1);
}

static void test_backup_round_trip(void **state) {
    (void)state;
    struct kw_meta_state *from = large_state(), *meta = kw_meta_state_new();
    struct kw_str image = {0}, scratch = {0};
    struct kw_meta_record none;
    serialize(&image, from);
    assert_in_range(image.len, 3 * 512 * 1024, 4 * 512 * 1024);
    assert_false(kw_meta_machine_restore_part(&none, &scratch, image.data, image.len, 4));

    put(meta, KW_META_PROXIES, "p2", "10.0.0.2 1.1", KW_EXPECT_ANY); /* proxies can register before a restore */
    for (unsigned nth = 0; nth < 4; nth++) {
        assert_result(restore_part(meta, &image, nth, nth + 100), 0, nth == 3 ? 1 : 0);
        if (nth < 3) assert_value(meta, KW_META_CONFIG, "a", NULL); /* not until the last part */
        struct kw_meta_state *fresh = reload(meta);                 /* parts survive a snapshot */
        assert_same_bytes(meta, fresh);
        kw_meta_state_free(meta);
        meta = fresh;
    }
    assert_restored(meta, from);
    assert_int_equal(kw_meta_state_index(meta), 5);
    assert_value(meta, KW_META_PROXIES, "p1", NULL);
    assert_value(meta, KW_META_PROXIES, "p2", "10.0.0.2 1.1");
    assert_in_range(kw_meta_state_bytes(meta), 0, image.len * 3 / 2); /* the parts were freed */

    assert_result(restore_part(meta, &image, 3, 103), 0, 1); /* retry: cached result */
    for (unsigned nth = 0; nth < 3; nth++) assert_result(restore_part(meta, &image, nth, nth + 100), 0, 0);
    assert_result(restore_part(meta, &image, 3, 0), KW_ECONFLICT, 0); /* a new restore is rejected */
    assert_result(restore_part(meta, &image, 0, 0), KW_ECONFLICT, 0);
    struct kw_meta_record known = put_of(KW_META_CONFIG, "with an id", "y", KW_EXPECT_ANY);
    set_id(&known, 5); /* cached results are restored too */
    assert_result(next(meta, &known), 0, 5);
    assert_value(meta, KW_META_CONFIG, "with an id", "x");
    assert_result(put(meta, KW_META_NODE_CONFIG, "k", "v", KW_EXPECT_ANY), 0,
                  KW_META_RESTORE_GAP + 86); /* versions are never reused */
    kw_str_deinit(&image);
    kw_str_deinit(&scratch);
    kw_meta_state_free(meta);
    kw_meta_state_free(from);
}

/* A backup above the cluster's format level is rejected, because an older member could not load it. */
static void test_restore_requires_format_level(void **state) {
    (void)state;
    struct kw_meta_state *from = sample_state(), *meta = kw_meta_state_new();
    struct kw_str image = {0};
    raise_level(from, 2);
    serialize(&image, from);
    assert_result(restore_part(meta, &image, 0, 0), KW_EINVALID, 0);
    raise_level(meta, 2);
    assert_result(restore_part(meta, &image, 0, 0), 0, 1); /* the state still counts as empty */
    assert_restored(meta, from);
    kw_meta_state_free(from);
    kw_meta_state_free(meta);

    from = sample_state(); /* an old backup into a newer cluster */
    meta = kw_meta_state_new();
    serialize(&image, from);
    raise_level(meta, 2);
    assert_result(restore_part(meta, &image, 0, 0), 0, 1);
    assert_restored(meta, from);
    assert_int_equal(kw_meta_state_level(meta), 2);
    kw_str_deinit(&image);
    kw_meta_state_free(from);
    kw_meta_state_free(meta);
}

/* Restoring a backup of a restored cluster increments the recovery epoch again. */
static void test_restore_increments_recovery_epoch(void **state) {
    (void)state;
    struct kw_meta_state *meta = sample_state();
    struct kw_str image = {0};
    for (unsigned round = 1; round <= 3; round++) {
        serialize(&image, meta);
        struct kw_meta_state *fresh = kw_meta_state_new();
        assert_result(restore_part(fresh, &image, 0, 7), 0, round);
        assert_restored(fresh, meta);
        kw_meta_state_free(meta);
        meta = fresh;
    }
    kw_str_deinit(&image);
    kw_meta_state_free(meta);
}

/* Returns the first version that a new service issues at that time, after restoring `backup` if not NULL. */
static uint64_t first_version(uint64_t now_ms, const struct kw_str *backup, struct kw_str *image) {
    struct kw_meta_state *meta = kw_meta_state_new();
    wall_clock_ms = now_ms;
    if (backup) assert_result(restore_part(meta, backup, 0, 0), 0, 1);
    uint64_t version = put(meta, KW_META_CONFIG, "a", "1", KW_EXPECT_ANY).version;
    if (image) serialize(image, meta);
    wall_clock_ms = 0;
    kw_meta_state_free(meta);
    return version;
}

static void test_versions_start_at_wall_clock(void **state) {
    (void)state;
    struct kw_str backup = {0};
    assert_int_equal(first_version(7000, NULL, &backup), 7000001);
    assert_int_equal(first_version(8000, &backup, NULL), 8000001);
    assert_int_equal(first_version(9000, &backup, NULL), 9000001);
    assert_int_equal(first_version(6000, &backup, NULL), 7000002 + KW_META_RESTORE_GAP); /* the clock is behind */
    assert_true(first_version(UINT64_MAX, NULL, NULL) < UINT64_C(1) << 53);
    kw_str_deinit(&backup);
}

static void merge(struct kw_meta_state *meta, const struct kw_str *image) {
    struct kw_meta_record record;
    struct kw_str scratch = {0};
    assert_true(kw_meta_machine_restore_part(&record, &scratch, image->data, image->len, 0));
    record.type = KW_META_RECORD_MERGE;
    assert_int_equal(next(meta, &record).code, 0);
    kw_str_deinit(&scratch);
}

/* The target is older than the source, so its own versions are lower than those that the source has issued. */
static void test_merge_keeps_cluster_and_raises_versions(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str backup = {0};
    struct kw_pages_table_item item;
    wall_clock_ms = 1000;
    put_map(meta, 2, 5, 0);
    put(meta, KW_META_CONFIG, "b", "2", KW_EXPECT_ANY);
    put(meta, KW_META_USERS, "of-all-proxies", "user ann", KW_EXPECT_ANY);
    put(meta, KW_META_FAMILIES, "of-all-proxies", "cart cart:{*}", KW_EXPECT_ANY);
    put(meta, KW_META_FAMILIES, "restore", "kept", KW_EXPECT_ANY);
    uint64_t last = first_version(7000, NULL, &backup);

    /* The wall clock is ahead of the backup, then behind it twice. */
    static const uint64_t times_ms[] = {9000, 2000, 2000};
    for (size_t i = 0; i < KW_ARRAY_LEN(times_ms); i++) {
        wall_clock_ms = times_ms[i];
        merge(meta, &backup);
        uint64_t version = put(meta, KW_META_CONFIG, "c", "3", KW_EXPECT_ANY).version;
        assert_true(version > last && version > 9000 * 1000);
        last = version;
    }
    wall_clock_ms = 0;
    assert_value(meta, KW_META_CONFIG, "a", "1");
    assert_false(kw_meta_state_get(meta, KW_META_CONFIG, "b", &item));
    assert_value(meta, KW_META_USERS, "of-all-proxies", "user ann");
    assert_value(meta, KW_META_FAMILIES, "of-all-proxies", "");
    assert_value(meta, KW_META_FAMILIES, "restore", "kept");
    assert_int_equal(kw_meta_state_map(meta)->node_count, 2);
    assert_int_equal(kw_meta_state_recovery_epoch(meta), 3);
    kw_str_deinit(&backup);
    kw_meta_state_free(meta);
}

static void test_restore_requires_empty_state(void **state) {
    (void)state;
    struct kw_meta_state *from = large_state();
    struct kw_str image = {0};
    serialize(&image, from);
    for (unsigned scenario = 0; scenario < 4; scenario++) {
        struct kw_meta_state *meta = kw_meta_state_new();
        assert_result(restore_part(meta, &image, 0, 0), 0, 0);
        assert_result(next(meta, &(struct kw_meta_record){.type = KW_META_RECORD_NOP}), 0, 0); /* not a write */
        assert_result(del(meta, KW_META_CONFIG, "k", KW_EXPECT_ANY), KW_EUNKNOWN, 0); /* nor is a failed delete */
        assert_result(restore_part(meta, &image, 1, 0), 0, 0);
        if (scenario == 0) put(meta, KW_META_CONFIG, "k", "v", KW_EXPECT_ANY);
        if (scenario == 1) put_map(meta, 2, 5, 0);
        if (scenario == 2) next(meta, &(struct kw_meta_record){.type = KW_META_RECORD_DETACH, .expect = 0});
        assert_result(restore_part(meta, &image, 2, 0), scenario == 3 ? 0 : KW_ECONFLICT, 0);
        assert_result(restore_part(meta, &image, 3, 0), scenario == 3 ? 0 : KW_ECONFLICT, scenario == 3);
        if (scenario == 0) assert_value(meta, KW_META_CONFIG, "k", "v");
        if (scenario != 3) assert_in_range(kw_meta_state_bytes(meta), 0, 200 * 1024); /* the parts were freed */
        kw_meta_state_free(meta);
    }
    kw_str_deinit(&image);
    kw_meta_state_free(from);
}

static void test_restore_requires_parts_in_order(void **state) {
    (void)state;
    struct kw_meta_state *from = large_state(), *meta = kw_meta_state_new();
    struct kw_str image = {0}, other = {0};
    serialize(&image, from);
    put(from, KW_META_SCRIPTS, "script 1", "x", KW_EXPECT_ANY);
    serialize(&other, from);
    assert_result(restore_part(meta, &image, 1, 0), KW_EINVALID, 0);
    assert_result(restore_part(meta, &image, 0, 0), 0, 0);
    assert_result(restore_part(meta, &image, 2, 0), KW_EINVALID, 0); /* a gap aborts the restore */
    assert_result(restore_part(meta, &image, 1, 0), KW_EINVALID, 0);
    assert_result(restore_part(meta, &image, 0, 0), 0, 0);
    assert_result(restore_part(meta, &other, 1, 0), KW_EINVALID, 0); /* from another backup */
    assert_result(restore_part(meta, &image, 0, 0), 0, 0);
    assert_result(restore_part(meta, &image, 1, 0), 0, 0);
    for (unsigned nth = 0; nth < 4; nth++) assert_result(restore_part(meta, &image, nth, 0), 0, nth == 3);
    kw_str_deinit(&image);
    kw_str_deinit(&other);
    kw_meta_state_free(meta);
    kw_meta_state_free(from);
}

/* A corrupt backup is rejected at its last part and leaves the state empty. */
static void test_corrupt_backup_leaves_state_empty(void **state) {
    (void)state;
    struct kw_meta_state *from = large_state(), *meta = kw_meta_state_new(), *empty = kw_meta_state_new();
    struct kw_str image = {0};
    serialize(&image, from);
    image.data[image.len / 2] ^= 1;
    for (unsigned nth = 0; nth < 4; nth++) {
        assert_result(restore_part(meta, &image, nth, 0), nth == 3 ? KW_EINVALID : 0, 0);
    }
    for (unsigned i = 0; i < 4; i++) next(empty, &(struct kw_meta_record){.type = KW_META_RECORD_NOP});
    assert_same_bytes(meta, empty);
    image.data[image.len / 2] ^= 1;
    for (unsigned nth = 0; nth < 4; nth++) assert_result(restore_part(meta, &image, nth, 0), 0, nth == 3);
    assert_restored(meta, from);
    kw_str_deinit(&image);
    kw_meta_state_free(meta);
    kw_meta_state_free(from);
    kw_meta_state_free(empty);
}

static void test_rejects_invalid_restore_parts(void **state) {
    (void)state;
    static const struct {
        uint32_t nth, parts;
        uint64_t total;
        size_t len;
    } bad_parts[] = {
        {0, 1, 0, 0},
        {0, 0, 0, 0},
        {0, 1, 5, 4},
        {0, 1, 5, 6},
        {1, 1, 5, 5},
        {0, 2, 5, 5},
        {0, UINT32_MAX, UINT64_MAX, 9},
        {0, 1, UINT64_MAX, 9},
        {0, 1, 4, 4}, /* valid framing, but not a backup */
    };
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str value = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(bad_parts); i++) {
        kw_str_clear(&value);
        kw_str_append_number(&value, 4, bad_parts[i].nth);
        kw_str_append_number(&value, 4, bad_parts[i].parts);
        kw_str_append_number(&value, 8, bad_parts[i].total);
        kw_str_append(&value, "123456789", bad_parts[i].len);
        struct kw_meta_record record = {.type = KW_META_RECORD_RESTORE, .value = value.data, .value_len = value.len};
        assert_result(next(meta, &record), KW_EINVALID, 0);
    }
    for (size_t len = 0; len < 16; len++) {
        struct kw_meta_record record = {.type = KW_META_RECORD_RESTORE, .value = value.data, .value_len = len};
        assert_result(next(meta, &record), KW_EINVALID, 0);
    }
    kw_str_deinit(&value);
    kw_meta_state_free(meta);
}

/* The restore record's request ID may already be in the backup's result cache. */
static void test_restore_with_request_id_in_backup(void **state) {
    (void)state;
    struct kw_meta_state *from = sample_state(), *meta = kw_meta_state_new();
    struct kw_str image = {0};
    serialize(&image, from);
    assert_result(restore_part(meta, &image, 0, 5), 0, 1);
    assert_restored(meta, from);
    kw_str_deinit(&image);
    kw_meta_state_free(meta);
    kw_meta_state_free(from);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_compare_and_set),
        cmocka_unit_test(test_rejects_invalid_writes),
        cmocka_unit_test(test_full_table_rejects_new_keys),
        cmocka_unit_test(test_writes_in_one_entry_get_distinct_versions),
        cmocka_unit_test(test_unreadable_entries_change_nothing),
        cmocka_unit_test(test_map_updates_check_version),
        cmocka_unit_test(test_format_level_never_decreases),
        cmocka_unit_test(test_group_is_atomic),
        cmocka_unit_test(test_group_checks_total_capacity),
        cmocka_unit_test(test_group_is_idempotent),
        cmocka_unit_test(test_request_is_idempotent),
        cmocka_unit_test(test_oldest_results_are_evicted),
        cmocka_unit_test(test_replay_is_deterministic),
        cmocka_unit_test(test_rejects_corrupt_snapshots),
        cmocka_unit_test(test_rejects_forged_headers),
        cmocka_unit_test(test_load_survives_out_of_memory),
        cmocka_unit_test(test_backup_round_trip),
        cmocka_unit_test(test_restore_requires_format_level),
        cmocka_unit_test(test_restore_increments_recovery_epoch),
        cmocka_unit_test(test_versions_start_at_wall_clock),
        cmocka_unit_test(test_merge_keeps_cluster_and_raises_versions),
        cmocka_unit_test(test_restore_requires_empty_state),
        cmocka_unit_test(test_restore_requires_parts_in_order),
        cmocka_unit_test(test_corrupt_backup_leaves_state_empty),
        cmocka_unit_test(test_rejects_invalid_restore_parts),
        cmocka_unit_test(test_restore_with_request_id_in_backup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
