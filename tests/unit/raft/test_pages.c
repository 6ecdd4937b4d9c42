/*
 * Tests the state machine's table against a simple model. Also covers size boundaries, immutable snapshot images,
 * loading, and corrupt input.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/str.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"
#include "raft/pages/pages.h"
#include "raft/pages/table.h"

enum { HEADER = 40 }; /* image header size */

static uint64_t seed;

static uint32_t pick(uint32_t below) {
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)((seed >> 33) % below);
}

/* ---- serialization ---- */

/* The caller frees the list. */
static struct kw_image_piece *pieces_of(const struct kw_pages_table_image *image, size_t *count) {
    *count = kw_pages_table_image_count(image);
    struct kw_image_piece *pieces = kw_malloc(*count * sizeof(*pieces));
    kw_pages_table_image_pieces(image, pieces);
    return pieces;
}

static void gather(struct kw_str *out, const struct kw_pages_table_image *image) {
    size_t count;
    struct kw_image_piece *pieces = pieces_of(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_free(pieces);
}

static void serialize(struct kw_str *out, struct kw_pages_table *table) {
    struct kw_pages_table_image *image = kw_pages_table_freeze(table);
    gather(out, image);
    kw_pages_table_image_free(image);
}

static void assert_same_bytes(struct kw_pages_table *a, struct kw_pages_table *b) {
    struct kw_str one = {0}, other = {0};
    serialize(&one, a);
    serialize(&other, b);
    assert_int_equal(one.len, other.len);
    assert_memory_equal(one.data, other.data, one.len);
    kw_str_deinit(&one);
    kw_str_deinit(&other);
}

/* Loads from an exactly sized buffer, so that the sanitizer catches overreads. */
static int load(struct kw_pages_table **out, const void *bytes, size_t len, char *why, size_t why_size) {
    unsigned char *exact = kw_malloc(len);
    size_t used = 0;
    memcpy(exact, bytes, len);
    int rc = kw_pages_table_load(out, exact, len, &used, why, why_size);
    if (rc == 0) assert_int_equal(used, len);
    kw_free(exact);
    return rc;
}

static struct kw_pages_table *reload(struct kw_pages_table *table) {
    struct kw_str bytes = {0};
    struct kw_pages_table *copy = NULL;
    char why[128] = "";
    serialize(&bytes, table);
    assert_int_equal(load(&copy, bytes.data, bytes.len, why, sizeof(why)), 0);
    kw_str_deinit(&bytes);
    return copy;
}

/* ---- model: key number -> expected record ---- */

enum { KEYS = 3000 };

struct model {
    bool present[KEYS];
    uint32_t value_len[KEYS];
    uint64_t version[KEYS];
    size_t count;
};

static size_t key_of(uint32_t number, char key[64]) {
    return (size_t)snprintf(key, 64, "key:%u", number);
}

/* Derives a value's content from its version. */
static void fill(unsigned char *value, size_t len, uint64_t version) {
    for (size_t i = 0; i < len; i++) value[i] = (unsigned char)(version * 31 + i * 7);
}

static uint32_t pick_len(void) {
    switch (pick(20)) {
    case 0: return 0;
    case 1: return 990 + pick(60); /* near the threshold for a dedicated page */
    case 2: return 3000 + pick(70000);
    default: return pick(200);
    }
}

static void model_step(struct kw_pages_table *table, struct model *model, uint32_t keys, uint64_t version) {
    static unsigned char value[80000];
    char key[64];
    uint32_t number = pick(keys);
    size_t key_len = key_of(number, key);
    if (pick(100) < 35) {
        assert_int_equal(kw_pages_table_delete(table, key, key_len), model->present[number]);
        model->count -= model->present[number];
        model->present[number] = false;
        return;
    }
    uint32_t len = pick_len();
    fill(value, len, version);
    assert_int_equal(kw_pages_table_put(table, key, key_len, value, len, version), model->present[number]);
    model->count += !model->present[number];
    model->present[number] = true;
    model->value_len[number] = len;
    model->version[number] = version;
}

static void check_record(const struct model *model, uint32_t number, const struct kw_pages_table_item *item) {
    static unsigned char value[80000];
    assert_int_equal(item->version, model->version[number]);
    assert_int_equal(item->value_len, model->value_len[number]);
    fill(value, item->value_len, item->version);
    if (item->value_len) assert_memory_equal(item->value, value, item->value_len);
}

static void check_model(const struct kw_pages_table *table, const struct model *model) {
    struct kw_pages_table_item item;
    char key[64];
    size_t walked = 0;
    assert_int_equal(kw_pages_table_count(table), model->count);
    for (uint32_t number = 0; number < KEYS; number++) {
        bool found = kw_pages_table_get(table, key, key_of(number, key), &item);
        assert_int_equal(found, model->present[number]);
        if (found) check_record(model, number, &item);
    }
    for (uint64_t cursor = 0; kw_pages_table_next(table, &cursor, &item); walked++) {
        char text[64] = "";
        assert_in_range(item.key_len, 5, 60);
        memcpy(text, item.key, item.key_len);
        check_record(model, (uint32_t)strtoul(text + 4, NULL, 10), &item);
    }
    assert_int_equal(walked, model->count);
}

/* The table grows, shrinks and grows again. A twin that is repeatedly reloaded must stay identical. */
static void test_matches_model(void **state) {
    (void)state;
    static struct model model, twin_model;
    struct kw_pages_table *table = kw_pages_table_new(), *twin = kw_pages_table_new();
    static const uint32_t keys[] = {KEYS, 40, KEYS, 3};
    uint64_t version = 0;
    for (size_t phase = 0; phase < sizeof(keys) / sizeof(keys[0]); phase++) {
        for (int step = 0; step < 6000; step++) {
            uint64_t at = seed = (version + 1) * 977;
            version++;
            model_step(table, &model, keys[phase], version);
            seed = at;
            model_step(twin, &twin_model, keys[phase], version);
            if (step % 1500 == 0) {
                struct kw_pages_table *copy = reload(twin);
                kw_pages_table_free(twin);
                twin = copy;
            }
        }
        check_model(table, &model);
        check_model(twin, &model);
        assert_same_bytes(table, twin);
        assert_int_equal(kw_pages_table_newest(table), kw_pages_table_newest(twin));
    }
    kw_pages_table_free(table);
    kw_pages_table_free(twin);
}

/* Deleting all keys frees the pages and shrinks the image to that of an empty table. */
static void test_shrinks_when_emptied(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new();
    size_t empty = kw_pages_table_bytes(table);
    char key[64], value[100] = {0};
    for (uint32_t i = 0; i < 20000; i++) kw_pages_table_put(table, key, key_of(i, key), value, sizeof(value), i + 1);
    size_t full = kw_pages_table_bytes(table);
    assert_in_range(full, 20000 * 110, 20000 * 180);
    for (uint32_t i = 0; i < 20000; i++) assert_true(kw_pages_table_delete(table, key, key_of(i, key)));
    assert_int_equal(kw_pages_table_count(table), 0);
    assert_in_range(kw_pages_table_bytes(table), empty, empty + 16 * 1024);
    struct kw_str bytes = {0};
    serialize(&bytes, table);
    assert_int_equal(bytes.len, HEADER + KW_PAGE_HEADER); /* one empty page */
    kw_str_deinit(&bytes);
    kw_pages_table_free(table);
}

static void test_keys_are_binary_safe(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new();
    struct kw_pages_table_item item;
    char *long_key = kw_calloc(KW_PAGES_TABLE_KEY_MAX, 1);
    assert_false(kw_pages_table_put(table, "", 0, "empty", 5, 1));
    assert_false(kw_pages_table_put(table, "\0", 1, "zero", 4, 2));
    assert_false(kw_pages_table_put(table, "\0\0", 2, NULL, 0, 3));
    assert_false(kw_pages_table_put(table, long_key, KW_PAGES_TABLE_KEY_MAX, "long", 4, 4));
    assert_true(kw_pages_table_put(table, long_key, KW_PAGES_TABLE_KEY_MAX, "longer", 6, 5));
    assert_int_equal(kw_pages_table_count(table), 4);
    assert_true(kw_pages_table_get(table, "", 0, &item));
    assert_memory_equal(item.value, "empty", 5);
    assert_true(kw_pages_table_get(table, "\0\0", 2, &item));
    assert_int_equal(item.value_len, 0);
    assert_true(kw_pages_table_get(table, long_key, KW_PAGES_TABLE_KEY_MAX, &item));
    assert_memory_equal(item.value, "longer", 6);
    assert_int_equal(item.version, 5);
    assert_false(kw_pages_table_get(table, long_key, KW_PAGES_TABLE_KEY_MAX - 1, &item));
    struct kw_pages_table *copy = reload(table);
    assert_same_bytes(table, copy);
    kw_pages_table_free(copy);
    kw_pages_table_free(table);
    kw_free(long_key);
}

/* When a record moves between a bucket page and a dedicated page, references to other records stay valid. */
static void test_large_values_move_between_pages(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new();
    struct kw_pages_table_item item;
    static char value[5000];
    char key[64];
    for (uint32_t i = 0; i < 50; i++) {
        memset(value, (int)('0' + i), sizeof(value));
        kw_pages_table_put(table, key, key_of(i, key), value, sizeof(value), i + 1);
    }
    for (uint32_t i = 0; i < 50; i += 2) {
        if (i % 4) {
            assert_true(kw_pages_table_delete(table, key, key_of(i, key)));
        } else {
            assert_true(kw_pages_table_put(table, key, key_of(i, key), "small", 5, 100 + i));
        }
    }
    for (uint32_t i = 0; i < 50; i++) {
        bool found = kw_pages_table_get(table, key, key_of(i, key), &item);
        assert_int_equal(found, i % 4 != 2);
        if (!found) continue;
        assert_int_equal(item.value_len, i % 4 == 0 ? 5 : sizeof(value));
        assert_int_equal(((const char *)item.value)[0], i % 4 == 0 ? 's' : (int)('0' + i));
    }
    struct kw_pages_table *copy = reload(table);
    assert_same_bytes(table, copy);
    kw_pages_table_free(copy);
    kw_pages_table_free(table);
}

/* Any cursor is safe, including one from another table. */
static void test_any_cursor_is_safe(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new();
    struct kw_pages_table_item item;
    char key[64];
    for (uint32_t i = 0; i < 500; i++) kw_pages_table_put(table, key, key_of(i, key), "value", 5, 1);
    for (int i = 0; i < 2000; i++) {
        uint64_t cursor = ((uint64_t)pick(i % 2 ? UINT32_MAX : 64) << 32) | pick(i % 3 ? UINT32_MAX : 64);
        if (kw_pages_table_next(table, &cursor, &item)) assert_memory_equal(item.value, "value", 5);
    }
    uint64_t cursor = UINT64_MAX;
    assert_false(kw_pages_table_next(table, &cursor, &item));
    kw_pages_table_free(table);
}

/* ---- images ---- */

static void test_image_is_immutable(void **state) {
    (void)state;
    static struct model model;
    memset(&model, 0, sizeof(model));
    struct kw_pages_table *table = kw_pages_table_new();
    struct kw_pages_table_image *images[6];
    struct kw_str then[6] = {{0}}, now = {0};
    uint64_t version = 1;
    seed = 5;
    for (int i = 0; i < 6; i++) {
        for (int step = 0; step < 2500; step++) model_step(table, &model, i % 2 ? 30 : KEYS, version++);
        images[i] = kw_pages_table_freeze(table);
        gather(&then[i], images[i]);
    }
    kw_pages_table_image_free(images[2]); /* the others keep their shared pages */
    for (int step = 0; step < 3000; step++) model_step(table, &model, KEYS, version++);
    check_model(table, &model);
    kw_pages_table_free(table); /* images outlive the table */
    for (int i = 0; i < 6; i++) {
        if (i != 2) {
            kw_str_clear(&now);
            gather(&now, images[i]);
            assert_int_equal(now.len, then[i].len);
            assert_memory_equal(now.data, then[i].data, now.len);
            kw_pages_table_image_free(images[i]);
        }
        kw_str_deinit(&then[i]);
    }
    kw_str_deinit(&now);
}

/* After a freeze, only modified pages are copied. */
static void test_copy_on_write_copies_one_page(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new();
    char key[64], value[120] = {0};
    for (uint32_t i = 0; i < 50000; i++) kw_pages_table_put(table, key, key_of(i, key), value, sizeof(value), 1);
    struct kw_pages_table_image *image = kw_pages_table_freeze(table);
    size_t count;
    struct kw_image_piece *before = pieces_of(image, &count);
    kw_pages_table_put(table, key, key_of(77, key), value, sizeof(value), 2);
    struct kw_pages_table_image *after_image = kw_pages_table_freeze(table);
    struct kw_image_piece *after = pieces_of(after_image, &count);
    size_t differ = 0;
    assert_true(count > 3000);
    for (size_t i = 1; i < count; i++) differ += before[i].base != after[i].base;
    assert_int_equal(differ, 1);
    kw_free(before);
    kw_free(after);
    kw_pages_table_image_free(image);
    kw_pages_table_image_free(after_image);
    kw_pages_table_free(table);
}

struct reader {
    struct kw_pages_table_image *image;
    uint64_t sum, expected;
};

static uint64_t image_sum(const struct kw_pages_table_image *image) {
    size_t count;
    uint64_t sum = 0;
    struct kw_image_piece *pieces = pieces_of(image, &count);
    for (size_t i = 0; i < count; i++) sum = kw_pages_hash(pieces[i].base, pieces[i].len, sum);
    kw_free(pieces);
    return sum;
}

static void *read_and_free(void *arg) {
    struct reader *reader = arg;
    reader->sum = image_sum(reader->image);
    kw_pages_table_image_free(reader->image);
    return NULL;
}

/* Another thread reads and frees images during writes. Mainly useful under ThreadSanitizer. */
static void test_images_are_thread_safe(void **state) {
    (void)state;
    static struct model model;
    memset(&model, 0, sizeof(model));
    struct kw_pages_table *table = kw_pages_table_new();
    uint64_t version = 1;
    seed = 9;
    for (int step = 0; step < 3000; step++) model_step(table, &model, KEYS, version++);
    for (int round = 0; round < 20; round++) {
        pthread_t thread;
        struct reader reader = {.image = kw_pages_table_freeze(table)};
        reader.expected = image_sum(reader.image);
        assert_int_equal(pthread_create(&thread, NULL, read_and_free, &reader), 0);
        for (int step = 0; step < 300; step++) model_step(table, &model, KEYS, version++);
        assert_int_equal(pthread_join(thread, NULL), 0);
        assert_true(reader.sum == reader.expected);
    }
    check_model(table, &model);
    kw_pages_table_free(table);
}

/* ---- invalid images ---- */

static struct kw_pages_table *sample(void) {
    struct kw_pages_table *table = kw_pages_table_new();
    static char value[2000];
    char key[64];
    for (uint32_t i = 0; i < 30; i++) kw_pages_table_put(table, key, key_of(i, key), "some value", 10, i + 1);
    kw_pages_table_put(table, "large", 5, value, sizeof(value), 31);
    kw_pages_table_put(table, "larger", 6, value, sizeof(value), 32);
    return table;
}

static void test_rejects_truncation_and_bit_flips(void **state) {
    (void)state;
    struct kw_pages_table *table = sample(), *out = NULL;
    struct kw_str bytes = {0};
    char why[128];
    serialize(&bytes, table);
    for (size_t len = 0; len < bytes.len; len++) {
        why[0] = '\0';
        assert_int_equal(load(&out, bytes.data, len, why, sizeof(why)), KW_EPROTOCOL);
        assert_true(why[0] != '\0');
    }
    for (size_t i = 0; i < bytes.len; i++) {
        bytes.data[i] = (char)(bytes.data[i] ^ (1 << i % 8));
        assert_int_equal(load(&out, bytes.data, bytes.len, why, sizeof(why)), KW_EPROTOCOL);
        bytes.data[i] = (char)(bytes.data[i] ^ (1 << i % 8));
    }
    assert_null(out);
    kw_str_deinit(&bytes);
    kw_pages_table_free(table);
}

/* Recomputes the header checksum. */
static void reseal_header(char *image) {
    kw_put64(image + 32, kw_pages_hash(image, 32, kw_get32(image)));
}

/* Recomputes a page checksum. */
static void reseal_page(char *page) {
    kw_put64(page + 8, kw_pages_hash(page + KW_PAGE_HEADER, kw_get32(page), kw_get32(page + 4)));
}

/* Each header has a valid checksum, so validation must catch the content. */
static void test_rejects_forged_headers(void **state) {
    (void)state;
    static const struct {
        size_t at;
        unsigned size;
        uint64_t value;
        int code;
        const char *why;
    } cases[] = {
        {4, 4, 2, KW_EUNKNOWN, "newer format"},
        {8, 4, 0, KW_EPROTOCOL, "page"},
        {8, 4, UINT32_MAX, KW_EPROTOCOL, "page"},
        {12, 4, UINT32_MAX, KW_EPROTOCOL, "page"},
        {16, 8, 31, KW_EPROTOCOL, "record count"},
        {16, 8, UINT64_MAX, KW_EPROTOCOL, "record count"},
        {24, 8, 30, KW_EPROTOCOL, "ahead of the table"},
        {12, 4, 1, KW_EPROTOCOL, "missing page"}, /* dangling reference to a large page */
    };
    struct kw_pages_table *table = sample(), *out = NULL;
    struct kw_str bytes = {0};
    char why[128];
    serialize(&bytes, table);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct kw_str forged = {0};
        kw_str_append(&forged, bytes.data, bytes.len);
        kw_bytes_put(forged.data + cases[i].at, cases[i].size, cases[i].value);
        reseal_header(forged.data);
        assert_int_equal(load(&out, forged.data, forged.len, why, sizeof(why)), cases[i].code);
        if (!strstr(why, cases[i].why)) fail_msg("case %zu: %s", i, why);
        kw_str_deinit(&forged);
    }
    kw_str_deinit(&bytes);
    kw_pages_table_free(table);
}

/* Builds a one-bucket image with the given items and valid checksums. */
static void forge(struct kw_str *out, const void *items, size_t len, uint64_t count) {
    struct kw_pages_table *table = kw_pages_table_new();
    serialize(out, table);
    kw_pages_table_free(table);
    kw_str_append(out, items, len);
    kw_put32(out->data + HEADER, (uint32_t)len);
    kw_put64(out->data + 16, count);
    kw_put64(out->data + 24, 9);
    reseal_header(out->data);
    reseal_page(out->data + HEADER);
}

static void put_item(struct kw_str *items, const char *key, size_t key_len, size_t value_len) {
    kw_str_append_number(items, 2, key_len);
    kw_str_append_number(items, 2, value_len);
    kw_str_append_number(items, 8, 1);
    kw_str_append(items, key, key_len);
    for (size_t i = 0; i < value_len; i++) kw_str_append(items, "v", 1);
}

static void assert_forged(struct kw_str *items, uint64_t count, const char *expected) {
    struct kw_str image = {0};
    struct kw_pages_table *out = NULL;
    char why[128] = "";
    forge(&image, items->data, items->len, count);
    int rc = load(&out, image.data, image.len, why, sizeof(why));
    if (expected) {
        assert_int_equal(rc, KW_EPROTOCOL);
        if (!strstr(why, expected)) fail_msg("%s", why);
    } else {
        assert_int_equal(rc, 0);
        kw_pages_table_free(out);
    }
    kw_str_deinit(&image);
    kw_str_clear(items);
}

static void test_rejects_forged_pages(void **state) {
    (void)state;
    struct kw_str items = {0};
    put_item(&items, "a", 1, 3);
    put_item(&items, "b", 1, 3);
    assert_forged(&items, 2, NULL); /* valid baseline */
    put_item(&items, "a", 1, 3);
    put_item(&items, "b", 1, 3);
    put_item(&items, "a", 1, 5);
    assert_forged(&items, 3, "duplicate");
    for (uint32_t i = 0; i < 200; i++) { /* enough to take the sorting path */
        char key[64];
        put_item(&items, key, key_of(i, key), 1);
    }
    put_item(&items, "key:7", 5, 1);
    assert_forged(&items, 201, "duplicate");
    put_item(&items, "a", 1, 1100); /* too large for a bucket page */
    assert_forged(&items, 1, "inconsistent");
    put_item(&items, "a", 1, 3);
    items.len--;
    assert_forged(&items, 1, "inconsistent");
    put_item(&items, "a", 1, 3);
    kw_str_append(&items, "12345", 5);
    assert_forged(&items, 1, "inconsistent");
    kw_str_deinit(&items);
}

/* Swaps two pages, which puts records in the wrong bucket. */
static void test_rejects_wrong_bucket(void **state) {
    (void)state;
    struct kw_pages_table *table = kw_pages_table_new(), *out = NULL;
    struct kw_str bytes = {0}, swapped = {0};
    char key[64], value[100] = {0}, why[128] = "";
    for (uint32_t i = 0; kw_pages_table_bytes(table) < 4096; i++) {
        kw_pages_table_put(table, key, key_of(i, key), value, sizeof(value), 1);
    }
    serialize(&bytes, table);
    size_t first = KW_PAGE_HEADER + kw_get32(bytes.data + HEADER);
    size_t second = KW_PAGE_HEADER + kw_get32(bytes.data + HEADER + first);
    kw_str_append(&swapped, bytes.data, HEADER);
    kw_str_append(&swapped, bytes.data + HEADER + first, second);
    kw_str_append(&swapped, bytes.data + HEADER, first);
    kw_str_append(&swapped, bytes.data + HEADER + first + second, bytes.len - HEADER - first - second);
    assert_int_equal(load(&out, swapped.data, swapped.len, why, sizeof(why)), KW_EPROTOCOL);
    assert_non_null(strstr(why, "wrong bucket"));
    kw_str_deinit(&bytes);
    kw_str_deinit(&swapped);
    kw_pages_table_free(table);
}

/* An allocation failure at any point of a load leaks nothing. */
static void test_load_survives_out_of_memory(void **state) {
    (void)state;
    struct kw_pages_table *table = sample(), *out = NULL;
    struct kw_str bytes = {0};
    char why[128];
    size_t used;
    int rc = KW_ENOMEM;
    long failures = 0;
    serialize(&bytes, table);
    for (long nth = 1; rc != 0; nth++) {
        kw_alloc_fail_nth(nth);
        rc = kw_pages_table_load(&out, bytes.data, bytes.len, &used, why, sizeof(why));
        kw_alloc_fail_nth(0);
        if (rc == 0) break;
        assert_int_equal(rc, KW_ENOMEM);
        failures++;
    }
    assert_true(failures > 5);
    assert_same_bytes(table, out);
    kw_pages_table_free(out);
    kw_pages_table_free(table);
    kw_str_deinit(&bytes);
}

/* The hash is part of the on-disk format. */
static void test_hash_is_stable(void **state) {
    (void)state;
    unsigned char bytes[100];
    for (size_t i = 0; i < sizeof(bytes); i++) bytes[i] = (unsigned char)i;
    assert_true(kw_pages_hash(NULL, 0, 0) == UINT64_C(0x09d331b8b0d7f47f));
    assert_true(kw_pages_hash("a", 1, 0) == UINT64_C(0x4cf949a26018d950));
    assert_true(kw_pages_hash(bytes, sizeof(bytes), 1) == UINT64_C(0xc0c58e8d2f29d02e));
    for (size_t len = 0; len <= sizeof(bytes); len++) { /* depends on every byte and the seed, but not on alignment */
        unsigned char moved[110];
        uint64_t sum = kw_pages_hash(bytes, len, 7);
        memcpy(moved + 3, bytes, len);
        assert_true(kw_pages_hash(moved + 3, len, 7) == sum);
        assert_true(kw_pages_hash(bytes, len, 8) != sum);
        for (size_t i = 0; i < len; i++) {
            moved[3 + i] ^= 0x10;
            assert_true(kw_pages_hash(moved + 3, len, 7) != sum);
            moved[3 + i] ^= 0x10;
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_matches_model),
        cmocka_unit_test(test_shrinks_when_emptied),
        cmocka_unit_test(test_keys_are_binary_safe),
        cmocka_unit_test(test_large_values_move_between_pages),
        cmocka_unit_test(test_any_cursor_is_safe),
        cmocka_unit_test(test_image_is_immutable),
        cmocka_unit_test(test_copy_on_write_copies_one_page),
        cmocka_unit_test(test_images_are_thread_safe),
        cmocka_unit_test(test_rejects_truncation_and_bit_flips),
        cmocka_unit_test(test_rejects_forged_headers),
        cmocka_unit_test(test_rejects_forged_pages),
        cmocka_unit_test(test_rejects_wrong_bucket),
        cmocka_unit_test(test_load_survives_out_of_memory),
        cmocka_unit_test(test_hash_is_stable),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
