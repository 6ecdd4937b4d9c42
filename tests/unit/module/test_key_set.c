/* Compares the module's set of keys with an array, under random changes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "module/lib/key_set.h"
#include "module/server/api.h"

enum { NAMES = 20000 };

rm_api rm;

static long allocations;
static bool is_member[NAMES];
static unsigned visits[NAMES];
static uint64_t random_state = 1;

static uint64_t next_random(void) {
    random_state = random_state * 6364136223846793005U + 1442695040888963407U;
    return random_state ^ random_state >> 32;
}

static void *reallocate(void *old, size_t size) {
    allocations += !old;
    return realloc(old, size);
}

static void *allocate(size_t size) {
    return reallocate(NULL, size);
}

static void release(void *memory) {
    allocations -= memory != NULL;
    free(memory);
}

static void change(struct kw_key_set *set, unsigned number, bool adds) {
    struct kw_text name = {(const char *)&number, sizeof(number)};
    bool has_changed = (adds ? kw_key_set_add : kw_key_set_remove)(set, name, kw_text_hash64(name));
    assert_int_equal(has_changed, is_member[number] != adds);
    is_member[number] = adds;
}

static unsigned number_of(struct kw_text name) {
    unsigned number;
    memcpy(&number, name.data, sizeof(number));
    return number;
}

static void visit(struct kw_text name, void *data KW_UNUSED) {
    assert_true(is_member[number_of(name)]);
    visits[number_of(name)]++;
}

static void clear(struct kw_key_set *set) {
    kw_key_set_clear(set);
    kw_key_set_collect_garbage();
    memset(is_member, 0, sizeof(is_member));
    assert_int_equal(allocations, 0);
}

static void test_it_counts_and_shrinks(void **state KW_UNUSED) {
    for (int has_names = 0; has_names < 2; has_names++) {
        struct kw_key_set set = {.has_names = has_names};
        for (int i = 0; i < 5 * NAMES; i++) change(&set, (unsigned)next_random() % NAMES, next_random() % 4 != 0);
        size_t count = 0;
        for (unsigned i = 0; i < NAMES; i++) count += is_member[i];
        assert_int_equal(set.count, count);
        for (unsigned i = 0; i < NAMES; i++) change(&set, i, false);
        assert_int_equal(set.bucket_count, 1);
        for (unsigned i = 0; i < NAMES; i++) change(&set, i, true);
        clear(&set);
    }
}

/* The first names stay, while the others come or go between the calls. */
static void test_a_scan_visits_each_lasting_name_once(void **state KW_UNUSED) {
    for (int round = 0; round < 40; round++) {
        struct kw_key_set set = {.has_names = true};
        unsigned lasting = 1 + (unsigned)next_random() % 300, next = lasting;
        bool grows = round % 2;
        for (unsigned i = 0; i < (grows ? lasting : NAMES / 4); i++) change(&set, i, true);
        memset(visits, 0, sizeof(visits));
        for (uint32_t cursor = 0; (cursor = kw_key_set_scan(&set, cursor, visit, NULL));)
            for (uint64_t left = next_random() % 200; left > 0 && next < NAMES / 4; left--) change(&set, next++, grows);
        for (unsigned i = 0; i < NAMES; i++) assert_in_range(visits[i], i < lasting, 1);
        clear(&set);
    }
}

static void test_every_name_can_be_picked(void **state KW_UNUSED) {
    struct kw_key_set set = {.has_names = true};
    memset(visits, 0, sizeof(visits));
    for (unsigned i = 0; i < 100; i++) change(&set, i, true);
    for (int i = 0; i < 10000; i++) visit(kw_key_set_pick(&set, next_random()), NULL);
    for (unsigned i = 0; i < 100; i++) assert_true(visits[i] > 0);
    clear(&set);
}

static void test_names_with_one_hash_are_different(void **state KW_UNUSED) {
    struct kw_key_set set = {.has_names = true};
    assert_true(kw_key_set_add(&set, KW_TEXT("a"), 7));
    assert_true(kw_key_set_add(&set, KW_TEXT(""), 7));
    assert_true(kw_key_set_remove(&set, KW_TEXT("a"), 7));
    assert_int_equal(kw_key_set_pick(&set, 0).len, 0);
    clear(&set);
}

int main(void) {
    rm.Alloc = allocate;
    rm.Realloc = reallocate;
    rm.Free = release;
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_it_counts_and_shrinks),
        cmocka_unit_test(test_a_scan_visits_each_lasting_name_once),
        cmocka_unit_test(test_every_name_can_be_picked),
        cmocka_unit_test(test_names_with_one_hash_are_different),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
