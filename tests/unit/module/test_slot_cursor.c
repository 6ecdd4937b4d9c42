/* A SCAN in a database in one slot continues where it was, however large the server's table is. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "module/keyspace/slot_cursor.h"

/* Since Redis 7.4, a server's cursor has a bucket and 14 bits for the slot. The module adds one bit. */
enum { MAX_BUCKET_BITS = 35, SLOT_AND_KIND_BITS = 15 };

static const uint64_t processes[] = {0, 1, 2, 1234, KW_SLOT_CURSOR_PROCESSES - 1};

static void test_only_its_own_process_continues_at_a_cursor(void **state KW_UNUSED) {
    for (unsigned bit = 0; bit < MAX_BUCKET_BITS + SLOT_AND_KIND_BITS; bit++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(processes); i++) {
            uint64_t lowest = UINT64_C(1) << bit, highest = 2 * lowest - 1, process = processes[i];
            assert_int_equal(kw_slot_cursor_unwrap(kw_slot_cursor_wrap(lowest, process), process), lowest);
            assert_int_equal(kw_slot_cursor_unwrap(kw_slot_cursor_wrap(highest, process), process), highest);
            assert_int_equal(kw_slot_cursor_unwrap(kw_slot_cursor_wrap(highest, process), process ^ 1), 0);
            assert_int_equal(kw_slot_cursor_unwrap(highest, process), 0);
        }
    }
}

static void test_an_ordinary_cursor_is_exact_as_a_double(void **state KW_UNUSED) {
    assert_true(kw_slot_cursor_wrap((UINT64_C(1) << 40) - 1, KW_SLOT_CURSOR_PROCESSES - 1) < UINT64_C(1) << 53);
    assert_int_equal(kw_slot_cursor_wrap(0, 7), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_its_own_process_continues_at_a_cursor),
        cmocka_unit_test(test_an_ordinary_cursor_is_exact_as_a_double),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
