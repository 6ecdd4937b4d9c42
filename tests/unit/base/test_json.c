/* JSON from data that Jansson alone would reject, and from RESP. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <math.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/json.h"

#define REPLACEMENT                    "\xef\xbf\xbd"
#define ASSERT_RESP(literal, expected) assert_resp(literal, sizeof(literal) - 1, expected)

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

static void assert_resp(const char *resp, size_t len, const char *expected) {
    struct kw_str text = {0};
    kw_resp_json_append(&text, resp, len);
    assert_string_equal(text.data, expected);
    kw_str_deinit(&text);
}

static void test_maps_keep_their_order(void **state KW_UNUSED) {
    ASSERT_RESP("%2\r\n$1\r\nb\r\n:-2\r\n$1\r\na\r\n*2\r\n_\r\n+x\r\n", "{\"b\":-2,\"a\":[null,\"x\"]}");
    ASSERT_RESP("%1\r\n$3\r\n\0k\xff\r\n+\"\\\r\n", "{\"\\\\x00k\\\\xff\":\"\\\"\\\\\"}");
}

static void test_invalid_resp_becomes_null(void **state KW_UNUSED) {
    assert_resp(NULL, 0, "null");
    ASSERT_RESP("*2\r\n:1\r\n", "null");
    ASSERT_RESP("*1\r\n-ERR no\r\n", "null");
    ASSERT_RESP("%1\r\n:1\r\n:1\r\n", "null");
    ASSERT_RESP(":01\r\n", "null");
    ASSERT_RESP(":+1\r\n", "null");
}

static void *forbid_malloc(size_t size KW_UNUSED) {
    return NULL;
}

/* A metadata leader converts megabytes of reports on the thread that sends its heartbeats. */
static void test_plain_resp_needs_no_jansson_values(void **state KW_UNUSED) {
    json_set_alloc_funcs(forbid_malloc, kw_free);
    ASSERT_RESP("%1\r\n$1\r\na\r\n*3\r\n:1\r\n+x\r\n%0\r\n", "{\"a\":[1,\"x\",{}]}");
    json_set_alloc_funcs(kw_malloc, kw_free);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_strings_may_contain_any_bytes),
        cmocka_unit_test(test_out_of_range_numbers),
        cmocka_unit_test(test_maps_keep_their_order),
        cmocka_unit_test(test_invalid_resp_becomes_null),
        cmocka_unit_test(test_plain_resp_needs_no_jansson_values),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
