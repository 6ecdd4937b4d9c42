/* The state machine type: its transition table and its invariant. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/sm.h"

enum door_state { CLOSED, OPEN, LOCKED, BROKEN = KW_SM_MAX_STATES - 1 };

struct door {
    enum door_state state;
    bool has_key;
};

static void check_door(const void *object) {
    const struct door *door = object;
    KW_ASSERT(door->state != LOCKED || door->has_key);
}

static const struct kw_sm door_sm = {
    .next = {[CLOSED] = KW_SM_BIT(OPEN) | KW_SM_BIT(LOCKED), [OPEN] = KW_SM_BIT(OPEN) | KW_SM_BIT(CLOSED)},
    .from_any = KW_SM_BIT(BROKEN),
    .invariant = check_door,
};

[[noreturn]] void __wrap_kw_assert_failed(const char *cond, const char *file, int line);
void __wrap_kw_assert_failed(const char *cond, const char *file, int line) {
    mock_assert(0, cond, file, line);
    __builtin_trap();
}

static void test_allows_only_listed_transitions(void **state KW_UNUSED) {
    assert_true(kw_sm_allows(&door_sm, CLOSED, LOCKED));
    assert_false(kw_sm_allows(&door_sm, LOCKED, CLOSED));
    assert_true(kw_sm_allows(&door_sm, OPEN, OPEN));
    assert_false(kw_sm_allows(&door_sm, CLOSED, CLOSED));
    for (unsigned from = 0; from < KW_SM_MAX_STATES; from++) assert_true(kw_sm_allows(&door_sm, from, BROKEN));
}

static void test_move_checks_the_table(void **state KW_UNUSED) {
    static struct door door = {.has_key = true};
    KW_SM_MOVE(&door_sm, &door, state, OPEN);
    assert_int_equal(door.state, OPEN);
    expect_assert_failure(KW_SM_MOVE(&door_sm, &door, state, LOCKED));
    assert_int_equal(door.state, OPEN);
}

static void test_move_checks_the_invariant_in_the_new_state(void **state KW_UNUSED) {
    static struct door with_key = {.has_key = true}, without_key;
    KW_SM_MOVE(&door_sm, &with_key, state, LOCKED);
    expect_assert_failure(KW_SM_MOVE(&door_sm, &without_key, state, LOCKED));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_allows_only_listed_transitions),
        cmocka_unit_test(test_move_checks_the_table),
        cmocka_unit_test(test_move_checks_the_invariant_in_the_new_state),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
