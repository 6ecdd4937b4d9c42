/* The command builder, and the check for an error code. */
#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/resp/command.h"
#include "base/resp/resp.h"

static void assert_bytes(struct kw_str *out, const char *expected, size_t len) {
    assert_int_equal(out->len, len);
    assert_memory_equal(out->data, expected, len);
    kw_str_deinit(out);
}

#define assert_frame(out, literal) assert_bytes(out, literal, sizeof(literal) - 1)

static void test_commands_are_appended(void **state KW_UNUSED) {
    struct kw_str out = {0};
    kw_resp_command(&out, "PING");
    kw_resp_command(&out, "INFO server");
    assert_frame(&out, "*1\r\n$4\r\nPING\r\n*2\r\n$4\r\nINFO\r\n$6\r\nserver\r\n");
}

static void test_values_are_binary_safe(void **state KW_UNUSED) {
    struct kw_str out = {0};
    const char *volatile no_data = NULL; /* volatile, because GCC rejects a constant NULL for %s */
    struct kw_arg value = {"a\0 %s\r\n", 7};
    kw_resp_command(&out, "%s {%s}%% %.*s %.*s", "", "x y", KW_ARG(value), 0, no_data);
    assert_frame(&out, "*4\r\n$0\r\n\r\n$6\r\n{x y}%\r\n$7\r\na\0 %s\r\n\r\n$0\r\n\r\n");
}

/* Shortens the value before passing it on, so that the test does not need gigabytes of memory. */
static void append_first_byte(struct kw_str *out, int len, const char *data) {
    assert_int_equal(len, -1);
    struct kw_arg value;
    memcpy(&value, data, sizeof(value));
    assert_int_equal(value.len, (size_t)INT_MAX + 1);
    value.len = 1;
    kw_resp_command(out, "WATCH %.*s %d", len, (const char *)&value, 7);
}

static void test_length_beyond_int(void **state KW_UNUSED) {
    struct kw_str out = {0};
    struct kw_arg value = {"k", (size_t)INT_MAX + 1};
    append_first_byte(&out, KW_ARG(value));
    assert_frame(&out, "*3\r\n$5\r\nWATCH\r\n$1\r\nk\r\n$1\r\n7\r\n");
}

static void test_integers(void **state KW_UNUSED) {
    struct kw_str out = {0};
    kw_resp_command(&out, "%d:%u %ld/%lu/%zu %lld %llu", -1, UINT_MAX, -2L, 3UL, (size_t)0, LLONG_MIN, ULLONG_MAX);
    assert_frame(&out, "*4\r\n$13\r\n-1:4294967295\r\n$6\r\n-2/3/0\r\n"
                       "$20\r\n-9223372036854775808\r\n$20\r\n18446744073709551615\r\n");
}

static void test_argument_vectors(void **state KW_UNUSED) {
    struct kw_str out = {0};
    const struct kw_arg argv[] = {{"a", 1}, {"\0b", 2}};
    kw_resp_command_argv(&out, argv, 2);
    assert_frame(&out, "*2\r\n$1\r\na\r\n$2\r\n\0b\r\n");
    kw_resp_command_start(&out, 2, "DEL %d", 7);
    kw_resp_command_append_args(&out, argv, 2);
    assert_frame(&out, "*4\r\n$3\r\nDEL\r\n$1\r\n7\r\n$1\r\na\r\n$2\r\n\0b\r\n");
}

static void test_error_code_must_match_exactly(void **state KW_UNUSED) {
    assert_true(kw_resp_is_error("-BUSY Redis is busy\r\n", 21, "BUSY"));
    assert_true(kw_resp_is_error("-BUSY\r\n", 7, "BUSY"));
    assert_false(kw_resp_is_error("-BUSYKEY exists\r\n", 17, "BUSY"));
    assert_false(kw_resp_is_error("+BUSY \r\n", 8, "BUSY"));
    assert_false(kw_resp_is_error("-BUSY ", 5, "BUSY"));
    assert_false(kw_resp_is_error(NULL, 0, "BUSY"));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_commands_are_appended), cmocka_unit_test(test_values_are_binary_safe),
        cmocka_unit_test(test_length_beyond_int),     cmocka_unit_test(test_integers),
        cmocka_unit_test(test_argument_vectors),      cmocka_unit_test(test_error_code_must_match_exactly),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
