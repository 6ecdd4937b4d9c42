/* Hashes and random data. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>

#include "base/base.h"
#include "base/hash.h"
#include "base/random.h"

/* SCAN cursors and migration names depend on these values. They are the test vectors of FNV-1a. */
static void test_fnv1a_is_stable(void **state KW_UNUSED) {
    assert_int_equal(kw_fnv1a_text(KW_FNV1A_INIT, ""), 0x811c9dc5);
    assert_int_equal(kw_fnv1a_step(KW_FNV1A_INIT, 'a'), 0xe40c292c);
    assert_int_equal(kw_fnv1a_text(kw_fnv1a_text(KW_FNV1A_INIT, "foo"), "bar"), 0xbf9cf968);
    assert_int_equal(kw_fnv1a_bytes(KW_FNV1A_INIT, "foobar", 6), 0xbf9cf968);
    assert_int_equal(kw_fnv1a64_bytes(KW_FNV1A64_INIT, "foobar", 6), 0x85944171f73967e8);
}

static void test_hash_depends_on_every_byte_and_the_length(void **state KW_UNUSED) {
    char bytes[300] = {0};
    uint64_t zeros = kw_hash(bytes, sizeof(bytes));
    for (size_t i = 0; i < sizeof(bytes); i++) {
        assert_int_not_equal(kw_hash(bytes, i), zeros);
        bytes[i] = 1;
        assert_int_not_equal(kw_hash(bytes, sizeof(bytes)), zeros);
        bytes[i] = 0;
    }
    assert_int_equal(kw_hash(bytes, sizeof(bytes)), zeros);
}

static void test_random_hex_fills_the_buffer_with_all_digits(void **state KW_UNUSED) {
    char text[2000];
    memset(text, 'x', sizeof(text));
    kw_random_hex(text, sizeof(text));
    assert_int_equal(text[sizeof(text) - 1], '\0');
    assert_int_equal(strspn(text, "0123456789abcdef"), sizeof(text) - 1);
    for (const char *digit = "0123456789abcdef"; *digit; digit++) assert_non_null(strchr(text, *digit));
    assert_int_not_equal(kw_random_u64(), kw_random_u64());
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_fnv1a_is_stable),
        cmocka_unit_test(test_hash_depends_on_every_byte_and_the_length),
        cmocka_unit_test(test_random_hex_fills_the_buffer_with_all_digits),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
