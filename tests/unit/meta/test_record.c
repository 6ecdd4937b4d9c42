/*
 * Tests the encoding of records and entries. The samples in records/ cover every released format of records, entries,
 * maps, diffs and snapshots, and must stay readable with the same result.
 *
 * `test_record DIR` writes the samples that are missing from DIR. It never overwrites one.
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
#include "meta/locks/state/lock.h"
#include "meta/machine/lock_prefix.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/map.h"
#include "meta/state/record.h"
#include "meta/state/snapshot.h"
#include "meta/state/state.h"
#include "raft/pages/bytes.h"

#define SAMPLES "tests/unit/meta/records"

enum { PLAIN_TABLES = KW_META_SESSIONS }; /* the first tables, which accept any record */

static const struct kw_meta_record put_record = {.type = KW_META_RECORD_PUT,
                                                 .request_id = "sixteen bytes id",
                                                 .table = KW_META_LOCKS,
                                                 .expect = 42,
                                                 .key = "the key",
                                                 .key_len = 7,
                                                 .value = "the value",
                                                 .value_len = 9};

/* ---- one record ---- */

static void assert_same_record(const struct kw_meta_record *a, const struct kw_meta_record *b) {
    assert_int_equal(a->type, b->type);
    assert_memory_equal(a->request_id, b->request_id, KW_REQUEST_ID_SIZE);
    assert_int_equal(a->table, b->table);
    assert_true(a->expect == b->expect);
    assert_int_equal(a->key_len, b->key_len);
    assert_int_equal(a->value_len, b->value_len);
    if (a->key_len) assert_memory_equal(a->key, b->key, a->key_len);
    if (a->value_len) assert_memory_equal(a->value, b->value, a->value_len);
}

static void assert_round_trip(const struct kw_meta_record *record) {
    struct kw_str bytes = {0};
    struct kw_meta_record read;
    size_t used = 0;
    kw_meta_record_encode(&bytes, record);
    kw_str_append(&bytes, "more", 4);
    assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), 0);
    assert_int_equal(used, bytes.len - 4);
    assert_same_record(record, &read);
    for (size_t len = 0; len + 4 < bytes.len; len++) {
        unsigned char *exact = kw_malloc(len);
        memcpy(exact, bytes.data, len);
        assert_int_equal(kw_meta_record_decode(&read, exact, len, &used), KW_EPROTOCOL);
        kw_free(exact);
    }
    kw_str_deinit(&bytes);
}

static void test_record_round_trip(void **state) {
    (void)state;
    struct kw_meta_record record = put_record;
    assert_round_trip(&record);
    memset(record.request_id, 0, sizeof(record.request_id));
    assert_round_trip(&record);
    record.value = NULL;
    record.value_len = 0;
    assert_round_trip(&record);
    assert_round_trip(&(struct kw_meta_record){
        .type = KW_META_RECORD_DELETE, .table = KW_META_CONFIG, .expect = KW_EXPECT_ANY, .key = "k", .key_len = 1});
    assert_round_trip(
        &(struct kw_meta_record){.type = KW_META_RECORD_MAP, .expect = 3, .value = "bytes", .value_len = 5});
    assert_round_trip(&(struct kw_meta_record){.type = KW_META_RECORD_DETACH, .expect = 3});
    assert_round_trip(&(struct kw_meta_record){.type = KW_META_RECORD_RESTORE, .value = "part", .value_len = 4});
    assert_round_trip(&(struct kw_meta_record){.type = KW_META_RECORD_NOP});
    assert_round_trip(&(struct kw_meta_record){.type = KW_META_RECORD_NOP, .value = "pad", .value_len = 3});
    assert_round_trip(
        &(struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = "checked later", .value_len = 13});
    assert_round_trip(&(struct kw_meta_record){.type = KW_META_RECORD_LOCK, .value = "checked later", .value_len = 13});
}

/* Each case overwrites one byte of a valid record. */
static void test_rejects_invalid_records(void **state) {
    (void)state;
    static const struct {
        size_t at;
        unsigned char value;
        int code;
    } cases[] = {
        {0, 0, KW_EPROTOCOL},                                        /* type 0 */
        {0, 99, KW_EUNKNOWN},                                        /* future type */
        {0, 255, KW_EUNKNOWN},  {1, 0, KW_EPROTOCOL},                /* version 0 */
        {1, 2, KW_EUNKNOWN},                                         /* future version */
        {2, 3, KW_EUNKNOWN},                                         /* future flag */
        {3, 128, KW_EUNKNOWN},  {7, 1, KW_EPROTOCOL},                /* length exceeds the input */
        {7, 255, KW_EPROTOCOL}, {8 + 16 + 8 + 2, 200, KW_EPROTOCOL}, /* key exceeds the record */
    };
    struct kw_str bytes = {0};
    struct kw_meta_record read;
    size_t used;
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        kw_str_clear(&bytes);
        kw_meta_record_encode(&bytes, &put_record);
        bytes.data[cases[i].at] = (char)cases[i].value;
        assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), cases[i].code);
    }
    kw_str_clear(&bytes);
    kw_meta_record_encode(&bytes, &put_record);
    memset(bytes.data + 8, 0, KW_REQUEST_ID_SIZE); /* all-zero request ID */
    assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), KW_EPROTOCOL);

    kw_str_clear(&bytes);
    kw_meta_record_encode(&bytes, &(struct kw_meta_record){.type = KW_META_RECORD_DETACH});
    kw_put32(bytes.data + 4, kw_get32(bytes.data + 4) + 1); /* trailing byte */
    kw_str_append(&bytes, "x", 1);
    assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), KW_EPROTOCOL);
    kw_str_deinit(&bytes);
}

static void test_enforces_table_limits(void **state) {
    (void)state;
    char *big = kw_calloc(5 * 1024 * 1024, 1);
    for (unsigned i = 0; i < KW_META_TABLE_COUNT; i++) {
        const struct kw_meta_table_limits *limits = &kw_meta_tables[i];
        struct kw_meta_record record = {.type = KW_META_RECORD_PUT, .table = i, .key = big, .value = big};
        record.key_len = limits->key_max;
        record.value_len = limits->value_max;
        assert_int_equal(kw_meta_record_check(&record), 0);
        record.key_len++;
        assert_int_equal(kw_meta_record_check(&record), KW_EINVALID);
        record.key_len = 0;
        assert_int_equal(kw_meta_record_check(&record), KW_EINVALID);
        record.key_len = 1;
        record.value_len++;
        assert_int_equal(kw_meta_record_check(&record), KW_EINVALID);
        record.table = KW_META_TABLE_COUNT;
        assert_int_equal(kw_meta_record_check(&record), KW_EINVALID);
        assert_int_equal(kw_meta_record_find_table(limits->name, strlen(limits->name)), i);
    }
    assert_int_equal(kw_meta_record_check(&(struct kw_meta_record){.type = (enum kw_meta_record_type)99}), KW_EINVALID);
    assert_int_equal(kw_meta_record_check(&(struct kw_meta_record){
                         .type = KW_META_RECORD_NOP, .value = big, .value_len = KW_META_RECORD_BYTES_MAX}),
                     KW_EINVALID);
    assert_int_equal(kw_meta_record_find_table("LOCKS", 5), KW_META_LOCKS);
    assert_int_equal(kw_meta_record_find_table("LOCKSX", 6), KW_META_TABLE_COUNT);
    assert_int_equal(kw_meta_record_find_table("LOCK", 4), KW_META_TABLE_COUNT);
    assert_int_equal(kw_meta_record_find_table("", 0), KW_META_TABLE_COUNT);
    kw_free(big);
}

/* ---- groups and levels ---- */

static void part_add(struct kw_str *group, enum kw_meta_record_type type, unsigned table, const char *key) {
    struct kw_meta_record part = {.type = type, .table = table, .key = key, .key_len = strlen(key)};
    kw_meta_record_encode(group, &part);
}

static int group_check(const struct kw_str *group) {
    return kw_meta_record_check(
        &(struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = group->data, .value_len = group->len});
}

static void test_group_requires_distinct_writes(void **state) {
    (void)state;
    static const struct {
        enum kw_meta_record_type type;
        unsigned table;
        const char *key;
        int code;
    } more[] = {
        {KW_META_RECORD_PUT, KW_META_LOCKS, "k", 0},
        {KW_META_RECORD_DELETE, KW_META_CONFIG, "l", 0},
        {KW_META_RECORD_MAP, 0, "", 0},
        {KW_META_RECORD_DELETE, KW_META_CONFIG, "k", KW_EINVALID}, /* duplicate key */
        {KW_META_RECORD_PUT, KW_META_CONFIG, "", KW_EINVALID},     /* invalid on its own */
        {KW_META_RECORD_PUT, KW_META_TABLE_COUNT, "k", KW_EINVALID},
        {KW_META_RECORD_NOP, 0, "", KW_EINVALID}, /* not a write */
        {KW_META_RECORD_RESTORE, 0, "", KW_EINVALID},
        {KW_META_RECORD_GROUP, 0, "", KW_EINVALID},
    };
    struct kw_str group = {0};
    assert_int_equal(group_check(&group), KW_EINVALID); /* empty group */
    for (size_t i = 0; i < KW_ARRAY_LEN(more); i++) {
        kw_str_clear(&group);
        part_add(&group, KW_META_RECORD_PUT, KW_META_CONFIG, "k");
        part_add(&group, more[i].type, more[i].table, more[i].key);
        assert_int_equal(group_check(&group), more[i].code);
    }
    kw_str_clear(&group);
    part_add(&group, KW_META_RECORD_MAP, 0, "");
    part_add(&group, KW_META_RECORD_DETACH, 0, "");
    assert_int_equal(group_check(&group), KW_EINVALID); /* two map writes */
    kw_str_clear(&group);
    kw_meta_record_encode(&group, &put_record);
    assert_int_equal(group_check(&group), KW_EINVALID); /* nested request ID */
    kw_str_clear(&group);
    for (unsigned i = 0; i <= KW_GROUP_MAX; i++) {
        char key[8];
        snprintf(key, sizeof(key), "%u", i);
        part_add(&group, KW_META_RECORD_PUT, KW_META_CONFIG, key);
        assert_int_equal(group_check(&group), i < KW_GROUP_MAX ? 0 : KW_EINVALID);
    }
    kw_str_clear(&group);
    part_add(&group, KW_META_RECORD_PUT, KW_META_CONFIG, "k");
    group.len--;
    assert_int_equal(group_check(&group), KW_EINVALID);
    kw_str_deinit(&group);
}

/* Encodes a group of one write, with that write's type overwritten by `type`. */
static void group_with(struct kw_str *out, unsigned char type) {
    struct kw_str group = {0};
    part_add(&group, KW_META_RECORD_PUT, KW_META_CONFIG, "k");
    group.data[0] = (char)type;
    kw_meta_record_encode(
        out, &(struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = group.data, .value_len = group.len});
    kw_str_deinit(&group);
}

/* An unknown record inside a group must stop an older member. Merely rejecting it would make that member diverge. */
static void test_group_with_unknown_record_is_unknown(void **state) {
    (void)state;
    struct kw_str bytes = {0};
    struct kw_meta_record read;
    size_t used;
    group_with(&bytes, 99);
    assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), KW_EUNKNOWN);
    kw_str_clear(&bytes);
    group_with(&bytes, KW_META_RECORD_GROUP); /* invalid in every version */
    assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), 0);
    assert_int_equal(kw_meta_record_check(&read), KW_EINVALID);
    kw_str_deinit(&bytes);
}

/* The record that raises the format level includes the minimum Keyway version. */
static void test_reports_required_version(void **state) {
    (void)state;
    unsigned char value[KW_LEVEL_VALUE];
    char advice[128];
    struct kw_meta_record level = kw_meta_record_level(value, KW_FORMAT_LEVEL), read;
    struct kw_str entry = {0};
    for (unsigned ahead = 0; ahead < 2; ahead++) {
        kw_put32(value, kw_format_level() + ahead);
        kw_put32(value + 4, 0x010203);
        kw_entry_begin(&entry, 1);
        kw_meta_record_encode(&entry, &put_record);
        kw_meta_record_encode(&entry, &level);
        size_t last = entry.len;
        kw_meta_record_encode(&entry, &put_record);
        entry.data[last] = 99;
        kw_entry_end(&entry, 3);
        struct kw_entry_reader reader;
        assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), 0);
        assert_int_equal(kw_entry_next(&reader, &read), 1);
        assert_int_equal(kw_entry_next(&reader, &read), ahead ? KW_EUNKNOWN : 1);
        assert_int_equal(kw_entry_since(entry.data, entry.len), ahead ? 0x010203 : 0);
    }
    kw_format_level_advice(advice, sizeof(advice), 0x010203);
    assert_non_null(strstr(advice, "requires Keyway 1.2.3 or later on this node"));
    kw_format_level_advice(advice, sizeof(advice), 0);
    assert_non_null(strstr(advice, "this node must be upgraded"));
    kw_str_deinit(&entry);
}

/* ---- entries ---- */

static void sample_entry(struct kw_str *entry) {
    kw_entry_begin(entry, UINT64_C(1700000000123));
    kw_meta_record_encode(entry, &put_record);
    kw_meta_record_encode(entry, &(struct kw_meta_record){.type = KW_META_RECORD_NOP});
    kw_entry_end(entry, 2);
}

static void test_entry_round_trip(void **state) {
    (void)state;
    struct kw_str entry = {0};
    struct kw_entry_reader reader;
    struct kw_meta_record record;
    kw_str_append(&entry, "left over", 9);
    for (unsigned extra = 0; extra < 20; extra++) { /* covers every padding length */
        kw_entry_begin(&entry, extra);
        kw_meta_record_encode(&entry, &put_record);
        kw_meta_record_encode(
            &entry,
            &(struct kw_meta_record){.type = KW_META_RECORD_NOP, .value = "12345678901234567890", .value_len = extra});
        kw_entry_end(&entry, 2);
        assert_int_equal(entry.len % 8, 0);
        assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), 0);
        assert_int_equal(reader.time_ms, extra);
        assert_int_equal(kw_entry_next(&reader, &record), 1);
        assert_same_record(&record, &put_record);
        assert_int_equal(kw_entry_next(&reader, &record), 1);
        assert_int_equal(record.value_len, extra);
        assert_int_equal(kw_entry_next(&reader, &record), 0);
        assert_int_equal(kw_entry_next(&reader, &record), 0);
    }
    kw_entry_begin(&entry, 1);
    kw_entry_end(&entry, 0);
    assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), 0);
    assert_int_equal(kw_entry_next(&reader, &record), 0);
    kw_str_deinit(&entry);
}

static void test_rejects_corrupt_entries(void **state) {
    (void)state;
    struct kw_str entry = {0};
    struct kw_entry_reader reader;
    sample_entry(&entry);
    for (size_t len = 0; len < entry.len; len++) {
        unsigned char *exact = kw_malloc(len);
        memcpy(exact, entry.data, len);
        assert_int_equal(kw_entry_open(&reader, exact, len), KW_EPROTOCOL);
        kw_free(exact);
    }
    for (size_t bit = 0; bit < entry.len * 8; bit++) {
        entry.data[bit / 8] = (char)(entry.data[bit / 8] ^ (1 << bit % 8));
        bool format = bit / 8 == 2 || bit / 8 == 3;
        assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), format ? KW_EUNKNOWN : KW_EPROTOCOL);
        entry.data[bit / 8] = (char)(entry.data[bit / 8] ^ (1 << bit % 8));
    }
    kw_str_append(&entry, "\0\0\0\0\0\0\0\0", 8);
    assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), KW_EPROTOCOL); /* excess padding */
    kw_str_deinit(&entry);
}

/* The header's count must match the number of records. */
static void test_rejects_wrong_record_count(void **state) {
    (void)state;
    struct kw_str entry = {0};
    struct kw_entry_reader reader;
    struct kw_meta_record record;
    for (unsigned count = 0; count < 4; count++) {
        kw_entry_begin(&entry, 1);
        kw_meta_record_encode(&entry, &put_record);
        kw_meta_record_encode(&entry, &put_record);
        kw_entry_end(&entry, count);
        assert_int_equal(kw_entry_open(&reader, entry.data, entry.len), 0);
        int rc = 1;
        unsigned read = 0;
        for (; rc > 0; read++) rc = kw_entry_next(&reader, &record);
        assert_int_equal(rc, count == 2 ? 0 : KW_EPROTOCOL);
        assert_true(read <= 3);
    }
    kw_str_deinit(&entry);
}

/* ---- samples ---- */

/* Returns two primaries and a replica. `epoch` is the first primary's config epoch. */
static struct kw_map *sample_map(uint64_t version, uint64_t epoch) {
    static const char text[] = "%040d 10.0.0.1:7001@17001 myself,master - 0 0 %u connected 0-8191\n"
                               "%040d 10.0.0.2:7002@17002 master - 0 0 2 connected 8192-16383\n"
                               "%040d node3.example:7003@17003 slave %040d 0 0 2 connected\n";
    char line[1024];
    int len = snprintf(line, sizeof(line), text, 1, (unsigned)epoch, 2, 3, 2);
    struct kw_topology_view *view = NULL;
    assert_int_equal(kw_topology_view_parse(&view, line, (size_t)len, "10.0.0.1"), 0);
    struct kw_topology *topo = kw_topology_merge((const struct kw_topology_view *const *)&view, 1, NULL);
    struct kw_map *map = kw_map_from_topology(topo);
    map->version = version;
    kw_topology_unref(topo);
    kw_topology_view_free(view);
    return map;
}

static void map_bytes(struct kw_str *out, uint64_t version, uint64_t epoch) {
    struct kw_map *map = sample_map(version, epoch);
    kw_map_codec_encode(out, map);
    kw_map_unref(map);
}

static void diff_bytes(struct kw_str *out) {
    struct kw_map *from = sample_map(4, 1), *to = sample_map(5, 9);
    assert_true(kw_map_codec_diff(out, from, to));
    kw_map_unref(from);
    kw_map_unref(to);
}

static void apply_one(struct kw_meta_state *meta, uint64_t index, const struct kw_meta_record *record) {
    struct kw_str entry = {0};
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, record);
    kw_entry_end(&entry, 1);
    assert_int_equal(kw_meta_machine_apply(meta, index, entry.data, entry.len, NULL, NULL), 0);
    kw_str_deinit(&entry);
}

/* Returns a request from `owner` for locks "l" and "m". The record points into `scratch`. */
static struct kw_meta_record lock_record(struct kw_str *scratch, const char *owner, uint64_t session) {
    const struct kw_lock_request request = {
        .op = KW_LOCK_ACQUIRE,
        .ttl_ms = 30000,
        .wait_ms = 1000,
        .session = session,
        .queue_max = 100,
        .owner = {owner, strlen(owner)},
        .names = {{"l", 1}, {"m", 1}},
        .name_count = 2,
    };
    kw_str_clear(scratch);
    kw_lock_request_write(scratch, &request);
    return (struct kw_meta_record){.type = KW_META_RECORD_LOCK, .value = scratch->data, .value_len = scratch->len};
}

/* Adds a session, a holder and a waiter. */
static void add_locks(struct kw_meta_state *meta, uint64_t index) {
    const struct kw_lock_request open = {.op = KW_SESSION_OPEN, .ttl_ms = 30000};
    struct kw_str scratch = {0};
    kw_lock_request_write(&scratch, &open);
    struct kw_meta_record record = {.type = KW_META_RECORD_LOCK, .value = scratch.data, .value_len = scratch.len};
    apply_one(meta, index, &record);
    record = lock_record(&scratch, "ann", index);
    apply_one(meta, index + 1, &record);
    record = lock_record(&scratch, "bob", 0);
    apply_one(meta, index + 2, &record);
    kw_str_deinit(&scratch);
}

/* Serializes a state that has records, a slot map and locks. */
static void snapshot_bytes(struct kw_str *out) {
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str map = {0};
    static char large[3000];
    uint64_t index = 1;
    for (unsigned i = 0; i < PLAIN_TABLES; i++) {
        for (unsigned k = 0; k < 20; k++) {
            char key[32], value[32];
            struct kw_meta_record record = {.type = KW_META_RECORD_PUT, .table = i, .expect = KW_EXPECT_ANY};
            record.key_len = (size_t)snprintf(key, sizeof(key), "key %u", k);
            record.value_len = (size_t)snprintf(value, sizeof(value), "value %u of %u", k, i);
            record.key = key;
            record.value = value;
            record.request_id[0] = (unsigned char)(i + 1);
            record.request_id[15] = (unsigned char)k;
            apply_one(meta, index++, &record);
        }
    }
    memset(large, 'x', sizeof(large));
    apply_one(meta, index++,
              &(struct kw_meta_record){.type = KW_META_RECORD_PUT,
                                       .table = KW_META_SCRIPTS,
                                       .key = "large",
                                       .key_len = 5,
                                       .value = large,
                                       .value_len = sizeof(large)});
    map_bytes(&map, 0, 3);
    apply_one(meta, index++,
              &(struct kw_meta_record){.type = KW_META_RECORD_MAP, .value = map.data, .value_len = map.len});
    add_locks(meta, index);
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
    kw_meta_state_free(meta);
    kw_str_deinit(&map);
}

/* SET lock:a ann NX PX 30000 in database 2, as Keyway 0.1 logged it. */
static const char prefix_command[] =
    "\1\2{h\xe5\xcf\x8b\1\0\0\6\0\3\0\0\0SET\6\0\0\0lock:a\3\0\0\0ann\2\0\0\0NX\2\0\0\0PX\5\0\0\0"
    "30000";

/* Returns the sample record of a type. The record points into `scratch`. */
static struct kw_meta_record record_of(enum kw_meta_record_type type, struct kw_str *scratch) {
    struct kw_meta_record record = {.type = type, .request_id = "and an id for it"};
    kw_str_clear(scratch);
    switch (type) {
    case KW_META_RECORD_PUT: return put_record;
    case KW_META_RECORD_DELETE:
        record.table = KW_META_FAMILIES;
        record.expect = KW_EXPECT_ANY;
        record.key = "limiter";
        record.key_len = 7;
        break;
    case KW_META_RECORD_MAP:
        map_bytes(scratch, 0, 3);
        record.value = scratch->data;
        record.value_len = scratch->len;
        break;
    case KW_META_RECORD_DETACH: record.expect = 1; break;
    case KW_META_RECORD_RESTORE: {
        struct kw_str image = {0};
        snapshot_bytes(&image);
        assert_true(kw_meta_machine_restore_part(&record, scratch, image.data, image.len, 0));
        memcpy(record.request_id, "and an id for it", KW_REQUEST_ID_SIZE);
        kw_str_deinit(&image);
        break;
    }
    case KW_META_RECORD_MERGE:
    case KW_META_RECORD_NOP:
        record.value = "nothing";
        record.value_len = 7;
        break;
    case KW_META_RECORD_GROUP: {
        struct kw_meta_record put = put_record, detach = {.type = KW_META_RECORD_DETACH, .expect = 4};
        memset(put.request_id, 0, sizeof(put.request_id));
        kw_meta_record_encode(scratch, &put);
        kw_meta_record_encode(scratch, &detach);
        record.value = scratch->data;
        record.value_len = scratch->len;
        break;
    }
    case KW_META_RECORD_LEVEL: {
        static unsigned char value[KW_LEVEL_VALUE];
        record = kw_meta_record_level(value, 2);
        break;
    }
    case KW_META_RECORD_LOCK:
        record = lock_record(scratch, "ann", 7);
        memcpy(record.request_id, "and an id for it", KW_REQUEST_ID_SIZE);
        break;
    case KW_META_RECORD_USERS:
        record.expect = 7;
        record.value = "user ann on\ndelete bob\n";
        record.value_len = strlen(record.value);
        break;
    case KW_META_RECORD_LOCK_PREFIX:
        record.value = prefix_command;
        record.value_len = sizeof(prefix_command) - 1;
        break;
    }
    return record;
}

/* One row per type and version. Keep old rows as long as their samples exist. */
static const struct {
    enum kw_meta_record_type type;
    const char *file;
} record_samples[] = {
    {KW_META_RECORD_PUT, "put-1"},         {KW_META_RECORD_DELETE, "delete-1"},
    {KW_META_RECORD_MAP, "map-1"},         {KW_META_RECORD_DETACH, "detach-1"},
    {KW_META_RECORD_RESTORE, "restore-1"}, {KW_META_RECORD_NOP, "nop-1"},
    {KW_META_RECORD_GROUP, "group-1"},     {KW_META_RECORD_LEVEL, "level-1"},
    {KW_META_RECORD_LOCK, "lock-1"},       {KW_META_RECORD_LOCK_PREFIX, "recipe-1"},
    {KW_META_RECORD_MERGE, "merge-1"},     {KW_META_RECORD_USERS, "users-1"},
};

static const struct {
    const char *file;
    void (*write)(struct kw_str *out);
} other_samples[] = {
    {"entry-1", sample_entry},
    {"mapdiff-1", diff_bytes},
    {"snapshot-1", snapshot_bytes},
};

static void sample_bytes(struct kw_str *out, enum kw_meta_record_type type) {
    struct kw_str scratch = {0};
    struct kw_meta_record record = record_of(type, &scratch);
    kw_meta_record_encode(out, &record);
    kw_str_deinit(&scratch);
}

static void read_sample(struct kw_str *out, const char *name) {
    char path[256], part[4096];
    snprintf(path, sizeof(path), SAMPLES "/%s", name);
    FILE *file = fopen(path, "rb");
    if (!file) fail_msg("%s is missing: run the tests from the source directory", path);
    for (size_t got; (got = fread(part, 1, sizeof(part), file)) > 0;) kw_str_append(out, part, got);
    fclose(file);
}

static void test_reads_record_samples(void **state) {
    (void)state;
    struct kw_str bytes = {0}, scratch = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(record_samples); i++) {
        struct kw_meta_record read, expected = record_of(record_samples[i].type, &scratch);
        size_t used = 0;
        kw_str_clear(&bytes);
        read_sample(&bytes, record_samples[i].file);
        assert_int_equal(kw_meta_record_decode(&read, bytes.data, bytes.len, &used), 0);
        assert_int_equal(used, bytes.len);
        assert_same_record(&read, &expected);
    }
    kw_str_deinit(&bytes);
    kw_str_deinit(&scratch);
}

/* Every format that this build writes has a matching sample. */
static void test_current_formats_have_samples(void **state) {
    (void)state;
    struct kw_str bytes = {0}, committed = {0};
    for (unsigned type = KW_META_RECORD_PUT; type <= KW_META_RECORD_USERS; type++) {
        bool found = false;
        kw_str_clear(&bytes);
        sample_bytes(&bytes, (enum kw_meta_record_type)type);
        for (size_t i = 0; i < KW_ARRAY_LEN(record_samples) && !found; i++) {
            kw_str_clear(&committed);
            read_sample(&committed, record_samples[i].file);
            found = committed.len == bytes.len && memcmp(committed.data, bytes.data, bytes.len) == 0;
        }
        if (!found) fail_msg("no sample of the current encoding of type %u: add one and keep the old ones", type);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(other_samples); i++) {
        kw_str_clear(&bytes);
        kw_str_clear(&committed);
        other_samples[i].write(&bytes);
        read_sample(&committed, other_samples[i].file);
        assert_int_equal(committed.len, bytes.len);
        assert_memory_equal(committed.data, bytes.data, bytes.len);
    }
    kw_str_deinit(&bytes);
    kw_str_deinit(&committed);
}

static void test_reads_entry_sample(void **state) {
    (void)state;
    struct kw_str bytes = {0};
    struct kw_entry_reader reader;
    struct kw_meta_record record;
    read_sample(&bytes, "entry-1");
    assert_int_equal(kw_entry_open(&reader, bytes.data, bytes.len), 0);
    assert_true(reader.time_ms == UINT64_C(1700000000123));
    assert_int_equal(kw_entry_next(&reader, &record), 1);
    assert_same_record(&record, &put_record);
    assert_int_equal(kw_entry_next(&reader, &record), 1);
    assert_int_equal(record.type, KW_META_RECORD_NOP);
    assert_int_equal(kw_entry_next(&reader, &record), 0);
    kw_str_deinit(&bytes);
}

static void test_reads_map_samples(void **state) {
    (void)state;
    struct kw_str bytes = {0};
    struct kw_map *map, *from = sample_map(4, 1), *to = sample_map(5, 9);
    read_sample(&bytes, "mapdiff-1");
    assert_int_equal(kw_map_codec_patch(&map, from, bytes.data, bytes.len), 0);
    assert_int_equal(map->version, 5);
    assert_true(kw_map_equal(map, to));
    kw_map_unref(map);
    kw_map_unref(from);
    kw_map_unref(to);
    kw_str_deinit(&bytes);
}

/* Set `backup` if the state was restored from a backup, which omits the proxies. */
static void check_snapshot_content(const struct kw_meta_state *meta, bool backup) {
    for (unsigned i = 0; i < PLAIN_TABLES; i++) {
        const struct kw_pages_table *table = kw_meta_state_table(meta, (enum kw_meta_table)i);
        struct kw_pages_table_item item;
        bool present = !backup || i != KW_META_PROXIES;
        assert_int_equal(kw_pages_table_count(table), present ? 20U + (i == KW_META_SCRIPTS) : 0);
        assert_int_equal(kw_pages_table_get(table, "key 7", 5, &item), present);
        if (!present) continue;
        char value[32];
        assert_int_equal(item.value_len, snprintf(value, sizeof(value), "value 7 of %u", i));
        assert_memory_equal(item.value, value, item.value_len);
        assert_int_equal(item.version, i * 20 + 8);
    }
    const struct kw_map *map = kw_meta_state_map(meta);
    assert_int_equal(map->version, backup ? KW_META_RESTORE_GAP + 1 : 1);
    assert_int_equal(map->node_count, 3);
    assert_string_equal(map->nodes[2].host, "node3.example");
    assert_int_equal(map->owner[8192], 1);
}

static void test_reads_locks_from_snapshot(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str bytes = {0};
    struct kw_claim claim;
    struct kw_arg name = {"m", 1}, ann = {"ann", 3}, bob = {"bob", 3};
    char why[128] = "";
    read_sample(&bytes, "snapshot-1");
    assert_int_equal(kw_meta_machine_load(meta, bytes.data, bytes.len, why, sizeof(why)), 0);
    assert_true(kw_lock_store_find_claim(meta, &name, &ann, &claim));
    assert_true(claim.token == 104 && claim.session == 103);
    assert_true(kw_lock_store_find_claim(meta, &name, &bob, &claim));
    assert_true(claim.token == 0 && claim.wait_ms == 1000);
    kw_meta_state_free(meta);
    kw_str_deinit(&bytes);
}

static void test_reads_snapshot_samples(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str bytes = {0};
    char why[128] = "";
    read_sample(&bytes, "snapshot-1");
    assert_int_equal(kw_meta_machine_load(meta, bytes.data, bytes.len, why, sizeof(why)), 0);
    assert_int_equal(kw_meta_state_index(meta), 105);
    assert_int_equal(kw_meta_state_level(meta), 1);
    check_snapshot_content(meta, false);
    kw_meta_state_free(meta);

    meta = kw_meta_state_new(); /* the same content, restored from a backup */
    struct kw_meta_record record;
    size_t used;
    kw_str_clear(&bytes);
    read_sample(&bytes, "restore-1");
    assert_int_equal(kw_meta_record_decode(&record, bytes.data, bytes.len, &used), 0);
    apply_one(meta, 3, &record);
    assert_int_equal(kw_meta_state_index(meta), 3);
    assert_int_equal(kw_meta_state_recovery_epoch(meta), 1);
    check_snapshot_content(meta, true);
    kw_meta_state_free(meta);
    kw_str_deinit(&bytes);
}

/* ---- the lock prefix of 0.1 */

/* Applies one record as the Raft node does. If that fails, checks that the message names the way out. */
static int apply_as_member(struct kw_meta_state *meta, const struct kw_meta_record *record) {
    struct kw_str entry = {0};
    char why[512] = "";
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, record);
    kw_entry_end(&entry, 1);
    int rc =
        kw_meta_machine.apply(meta, kw_meta_state_index(meta) + 1, entry.data, entry.len, NULL, NULL, why, sizeof(why));
    if (rc != 0) assert_non_null(strstr(why, "the upgrade guide of Keyway 0.2"));
    kw_str_deinit(&entry);
    return rc;
}

static void test_member_stops_at_the_lock_prefix(void **state) {
    (void)state;
    struct kw_str command = {0}, backup = {0}, group = {0};
    struct kw_meta_record records[5] = {
        kw_meta_record_set(KW_META_CONFIG, "lock-prefix", "lock:", 5, KW_EXPECT_ABSENT)};
    size_t used;
    kw_meta_record_encode(&group, &records[0]);
    records[1] = (struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = group.data, .value_len = group.len};
    read_sample(&command, "recipe-1");
    assert_int_equal(kw_meta_record_decode(&records[2], command.data, command.len, &used), 0);
    read_sample(&backup, "restore-1-lock-prefix");
    assert_int_equal(kw_meta_record_decode(&records[3], backup.data, backup.len, &used), 0);
    records[4] = records[3];
    records[4].type = KW_META_RECORD_MERGE;

    for (size_t i = 0; i < KW_ARRAY_LEN(records); i++) {
        struct kw_meta_state *meta = kw_meta_state_new();
        assert_int_equal(apply_as_member(meta, &records[i]), KW_EUNKNOWN);
        kw_meta_state_free(meta);
    }
    kw_str_deinit(&command);
    kw_str_deinit(&backup);
    kw_str_deinit(&group);
}

static void test_member_skips_what_remains_of_the_lock_prefix(void **state) {
    (void)state;
    static const char tick[] = "\3\0{h\xe5\xcf\x8b\1\0\0";
    const struct kw_meta_record records[] = {
        {.type = KW_META_RECORD_LOCK_PREFIX, .value = tick, .value_len = sizeof(tick) - 1},
        kw_meta_record_set(KW_META_CONFIG, "lock-prefix", "", 0, KW_EXPECT_ANY),
        kw_meta_record_set(KW_META_CONFIG, "lock-prefix", NULL, 0, KW_EXPECT_ANY),
    };
    struct kw_meta_state *meta = kw_meta_state_new();
    for (size_t i = 0; i < KW_ARRAY_LEN(records); i++) assert_int_equal(apply_as_member(meta, &records[i]), 0);
    kw_meta_state_free(meta);
}

static void test_snapshot_with_the_lock_prefix_loads_only_as_a_backup(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_str bytes = {0};
    char why[512] = "";
    read_sample(&bytes, "snapshot-1-lock-prefix");
    assert_int_equal(kw_meta_machine.load(meta, bytes.data, bytes.len, why, sizeof(why)), KW_EUNKNOWN);
    assert_non_null(strstr(why, "the upgrade guide of Keyway 0.2"));

    assert_int_equal(kw_meta_machine_load(meta, bytes.data, bytes.len, why, sizeof(why)), 0);
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_PREFIX_KEYS)), 1);
    assert_true(kw_lock_prefix_drop(meta));
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_PREFIX_KEYS)), 0);
    check_snapshot_content(meta, false);
    assert_false(kw_lock_prefix_drop(meta));
    kw_meta_state_free(meta);
    kw_str_deinit(&bytes);
}

/* Writes a sample unless it exists. Returns 0, or 1 on a write error. */
static int write_missing(const char *dir, const char *name, const struct kw_str *bytes) {
    char path[512];
    snprintf(path, sizeof(path), "%s/%s", dir, name);
    FILE *file = fopen(path, "wbx");
    if (!file) return 0;
    int failed = fwrite(bytes->data, 1, bytes->len, file) != bytes->len;
    return fclose(file) != 0 || failed;
}

static int write_samples(const char *dir) {
    struct kw_str bytes = {0};
    int failed = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(record_samples); i++) {
        kw_str_clear(&bytes);
        sample_bytes(&bytes, record_samples[i].type);
        failed |= write_missing(dir, record_samples[i].file, &bytes);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(other_samples); i++) {
        kw_str_clear(&bytes);
        other_samples[i].write(&bytes);
        failed |= write_missing(dir, other_samples[i].file, &bytes);
    }
    kw_str_deinit(&bytes);
    return failed;
}

int main(int argc, char **argv) {
    if (argc > 1) return write_samples(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_record_round_trip),
        cmocka_unit_test(test_rejects_invalid_records),
        cmocka_unit_test(test_group_requires_distinct_writes),
        cmocka_unit_test(test_group_with_unknown_record_is_unknown),
        cmocka_unit_test(test_reports_required_version),
        cmocka_unit_test(test_enforces_table_limits),
        cmocka_unit_test(test_entry_round_trip),
        cmocka_unit_test(test_rejects_corrupt_entries),
        cmocka_unit_test(test_rejects_wrong_record_count),
        cmocka_unit_test(test_member_stops_at_the_lock_prefix),
        cmocka_unit_test(test_member_skips_what_remains_of_the_lock_prefix),
        cmocka_unit_test(test_snapshot_with_the_lock_prefix_loads_only_as_a_backup),
        cmocka_unit_test(test_reads_record_samples),
        cmocka_unit_test(test_current_formats_have_samples),
        cmocka_unit_test(test_reads_entry_sample),
        cmocka_unit_test(test_reads_map_samples),
        cmocka_unit_test(test_reads_snapshot_samples),
        cmocka_unit_test(test_reads_locks_from_snapshot),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
