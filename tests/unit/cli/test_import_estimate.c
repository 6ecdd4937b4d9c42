/* The import's estimate, for sources with small keys, large keys and both. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cli/import/state/estimate.h"

static const struct kw_import_amount small_page = {1000, 60000}, large_page = {1000, 100 << 20};

static void test_a_large_key_does_not_slow_the_small_ones(void **state KW_UNUSED) {
    struct kw_import_estimate estimate = {};
    struct kw_import_amount total = {301 * small_page.keys, (300 * small_page.bytes) + large_page.bytes};
    kw_import_estimate_add(&estimate, large_page, 30000);
    assert_true(kw_import_estimate_left_ms(&estimate, total) < 0);
    for (int i = 0; i < 20; i++) kw_import_estimate_add(&estimate, small_page, 100);
    assert_in_range(kw_import_estimate_left_ms(&estimate, total), 27900, 28100);
    total.bytes += large_page.bytes;
    assert_in_range(kw_import_estimate_left_ms(&estimate, total), 57900, 58100);
    total.bytes = 0;
    assert_in_range(kw_import_estimate_left_ms(&estimate, total), 27900, 28100);
}

static void test_large_keys_alone_are_estimated_by_bytes(void **state KW_UNUSED) {
    struct kw_import_estimate estimate = {};
    struct kw_import_amount total = {10 * large_page.keys, 10 * large_page.bytes};
    assert_true(kw_import_estimate_left_ms(&estimate, total) < 0);
    kw_import_estimate_add(&estimate, large_page, 2000);
    assert_in_range(kw_import_estimate_left_ms(&estimate, total), 17900, 18100);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_large_key_does_not_slow_the_small_ones),
        cmocka_unit_test(test_large_keys_alone_are_estimated_by_bytes),
    };
    return cmocka_run_group_tests(tests, nullptr, nullptr);
}
