/* JSON from data that Jansson alone would reject, and from RESP. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <math.h>
#include <string.h>

#include "base/resp/json.h"

#define REPLACEMENT        "\xef\xbf\xbd"
#define FROM_RESP(literal) kw_json_from_resp(literal, sizeof(literal) - 1)

static void assert_json(json_t *value, const char *expected) {
    struct kw_str text = {0};
    kw_json_append(&text, value);
    assert_string_equal(text.data, expected);
    kw_str_deinit(&text);
}

static void test_strings_may_contain_any_bytes(void **state KW_UNUSED) {
    assert_json(kw_json_bytes("a\0\"\xc3\xa9", 5), "\"a\\u0000\\\"\xc3\xa9\"");
    assert_json(kw_json_bytes("\xff\0\xc3\xa9\xc3", 5), "\"" REPLACEMENT "\\u0000\xc3\xa9" REPLACEMENT "\"");
    assert_json(kw_json_text("\xed\xa0\x80"), "\"" REPLACEMENT REPLACEMENT REPLACEMENT "\""); /* a surrogate */
    assert_json(kw_json_bytes(NULL, 0), "\"\"");
    assert_json(kw_json_text(NULL), "null");
}

static void test_out_of_range_numbers(void **state KW_UNUSED) {
    assert_json(kw_json_uint(INT64_MAX), "9223372036854775807");
    assert_json(kw_json_uint(UINT64_MAX), "1.84467440737096e19");
    assert_json(json_real(0.1), "0.1");
    assert_json(json_real(INFINITY), "null");
    assert_json(json_real(NAN), "null");
}

static void test_maps_keep_their_order_and_the_last_duplicate(void **state KW_UNUSED) {
    assert_json(FROM_RESP("%3\r\n$1\r\nb\r\n:1\r\n$1\r\na\r\n*2\r\n_\r\n+x\r\n$1\r\nb\r\n:-2\r\n"),
                "{\"b\":-2,\"a\":[null,\"x\"]}");
    assert_json(FROM_RESP("%1\r\n$3\r\n\0k\xff\r\n:1\r\n"), "{\"" REPLACEMENT "k" REPLACEMENT "\":1}");
}

static void test_invalid_resp_becomes_null(void **state KW_UNUSED) {
    assert_json(kw_json_from_resp(NULL, 0), "null");
    assert_json(FROM_RESP("*2\r\n:1\r\n"), "null");
    assert_json(FROM_RESP("*1\r\n-ERR no\r\n"), "null");
    assert_json(FROM_RESP("%1\r\n:1\r\n:1\r\n"), "null");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_strings_may_contain_any_bytes),
        cmocka_unit_test(test_out_of_range_numbers),
        cmocka_unit_test(test_maps_keep_their_order_and_the_last_duplicate),
        cmocka_unit_test(test_invalid_resp_becomes_null),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
