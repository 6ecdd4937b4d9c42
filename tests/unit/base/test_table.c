/* The hash table, checked against a plain array: lookups across growth and removal, and iteration with removal. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/table.h"

enum { MANY = 5000 };

struct item {
    struct kw_table_node node;
    bool in;
    unsigned visits;
    char name[16];
};

static struct item *create_items(void) {
    struct item *items = calloc(MANY, sizeof(*items));
    assert_non_null(items);
    for (int i = 0; i < MANY; i++) snprintf(items[i].name, sizeof(items[i].name), "name:%d", i);
    return items;
}

static void add_item(struct kw_table *table, struct item *item) {
    kw_table_add(table, &item->node, item->name, strlen(item->name));
    item->in = true;
}

static void remove_item(struct kw_table *table, struct item *item) {
    kw_table_remove(table, &item->node);
    item->in = false;
}

/* Checks that lookups and the count match the array. */
static void assert_agrees(const struct kw_table *table, struct item *items) {
    size_t count = 0;
    for (int i = 0; i < MANY; i++) {
        struct kw_table_node *node = kw_table_find(table, items[i].name, strlen(items[i].name));
        assert_ptr_equal(node, items[i].in ? &items[i].node : NULL);
        count += items[i].in;
    }
    assert_int_equal(table->count, count);
}

/* Checks that iteration visits exactly the items in the table, once each. */
static void assert_walk(const struct kw_table *table, struct item *items) {
    for (int i = 0; i < MANY; i++) items[i].visits = 0;
    for (struct kw_table_node *node = kw_table_next(table, NULL); node; node = kw_table_next(table, node)) {
        KW_CONTAINER_OF(node, struct item, node)->visits++;
    }
    for (int i = 0; i < MANY; i++) assert_int_equal(items[i].visits, items[i].in);
}

static void test_empty_table(void **state KW_UNUSED) {
    struct kw_table table = {0};
    assert_null(kw_table_find(&table, "a", 1));
    assert_null(kw_table_find(&table, "", 0));
    assert_null(kw_table_next(&table, NULL));
    kw_table_deinit(&table);
    assert_null(table.buckets);
}

static void test_finds_items_after_growth(void **state KW_UNUSED) {
    struct kw_table table = {0};
    struct item *items = create_items();
    for (int i = 0; i < MANY; i++) {
        add_item(&table, &items[i]);
        assert_int_equal(table.bucket_count & (table.bucket_count - 1), 0);
        assert_true(table.bucket_count >= table.count);
        if ((i & (i - 1)) == 0) assert_agrees(&table, items);
    }
    assert_agrees(&table, items);
    assert_walk(&table, items);
    kw_table_deinit(&table);
    assert_int_equal(table.count + table.bucket_count, 0);
    free(items);
}

static void test_adding_and_removing_in_any_order(void **state KW_UNUSED) {
    struct kw_table table = {0};
    struct item *items = create_items();
    uint32_t seed = 7;
    for (int i = 0; i < 8 * MANY; i++) {
        seed = seed * 1664525 + 1013904223;
        struct item *item = &items[(seed >> 8) % MANY];
        (item->in ? remove_item : add_item)(&table, item);
        if (i % MANY == 0) assert_walk(&table, items);
    }
    assert_agrees(&table, items);
    for (int i = 0; i < MANY; i++) {
        if (items[i].in) remove_item(&table, &items[i]);
    }
    assert_agrees(&table, items);
    assert_null(kw_table_next(&table, NULL));
    kw_table_deinit(&table);
    free(items);
}

/* kw_table_next allows removing a node once its successor has been fetched. */
static void test_remove_during_iteration(void **state KW_UNUSED) {
    struct kw_table table = {0};
    struct item *items = create_items();
    for (int i = 0; i < MANY; i++) add_item(&table, &items[i]);
    size_t visited = 0;
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(&table, NULL); node; node = next) {
        next = kw_table_next(&table, node);
        struct item *item = KW_CONTAINER_OF(node, struct item, node);
        assert_true(item->in);
        remove_item(&table, item);
        visited++;
    }
    assert_int_equal(visited, MANY);
    assert_int_equal(table.count, 0);
    kw_table_deinit(&table);
    free(items);
}

static void test_keys_are_binary_safe(void **state KW_UNUSED) {
    static const struct {
        const char *key;
        size_t len;
    } keys[] = {{"", 0},     {"\0", 1}, {"\0\0", 2}, {"a", 1},       {"a\0", 2},
                {"a\0b", 3}, {"A", 1},  {"\xff", 1}, {"\xff\xff", 2}};
    struct kw_table table = {0};
    struct kw_table_node nodes[KW_ARRAY_LEN(keys)];
    for (size_t i = 0; i < KW_ARRAY_LEN(keys); i++) {
        assert_null(kw_table_find(&table, keys[i].key, keys[i].len));
        kw_table_add(&table, &nodes[i], keys[i].key, keys[i].len);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(keys); i++) {
        char copy[4];
        memcpy(copy, keys[i].key, keys[i].len); /* keys compare by value, not by address */
        assert_ptr_equal(kw_table_find(&table, copy, keys[i].len), &nodes[i]);
        assert_ptr_equal(nodes[i].key, keys[i].key);
        assert_int_equal(nodes[i].len, keys[i].len);
    }
    kw_table_deinit(&table);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_empty_table),
        cmocka_unit_test(test_finds_items_after_growth),
        cmocka_unit_test(test_adding_and_removing_in_any_order),
        cmocka_unit_test(test_remove_during_iteration),
        cmocka_unit_test(test_keys_are_binary_safe),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
