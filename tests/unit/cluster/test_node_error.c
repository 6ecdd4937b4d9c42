/* The table of a node's errors. The integration tests check its texts against real servers. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/str.h"
#include "cluster/node_error.h"

static const struct kw_node_error *find(const char *reply) {
    return kw_node_error_find(reply, strlen(reply));
}

static void test_no_row_hides_another(void **state KW_UNUSED) {
    for (const struct kw_node_error *row = kw_node_error_table; row->text; row++) {
        struct kw_str reply = {0};
        kw_str_printf(&reply, "-%s more\r\n", row->text);
        assert_ptr_equal(find(reply.data), row);
        assert_ptr_equal(kw_node_error_find_text(row->text), row);
        kw_str_deinit(&reply);
    }
}

static void test_only_what_has_not_run_is_retried(void **state KW_UNUSED) {
    const unsigned need_retry = KW_NODE_ERROR_REDIRECT | KW_NODE_ERROR_STALLED | KW_NODE_ERROR_VERBATIM;
    for (const struct kw_node_error *row = kw_node_error_table; row->text; row++) {
        if (row->flags) assert_true(row->flags & KW_NODE_ERROR_NOT_RUN);
        if (row->flags & need_retry) assert_true(row->flags & KW_NODE_ERROR_RETRY);
    }
}

static void test_other_replies_have_no_flags(void **state KW_UNUSED) {
    const char *const replies[] = {"",
                                   "-",
                                   "+BUSY \r\n",
                                   "$5\r\nMOVED\r\n",
                                   "-BUSYKEY Target key name already exists.\r\n",
                                   "-BUSYGROUP Consumer Group name already exists\r\n",
                                   "-ASKING\r\n",
                                   "-WRONGTYPE Operation against a key\r\n",
                                   "-ERR value is not an integer\r\n",
                                   "-INDOUBT The command may or may not have run.\r\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(replies); i++) {
        assert_int_equal(find(replies[i])->kind, KW_NODE_ERROR_OTHER);
        assert_int_equal(find(replies[i])->flags, 0);
    }
}

static void test_a_code_alone_is_not_verbatim(void **state KW_UNUSED) {
    assert_int_equal(find("-TRYAGAIN later\r\n")->flags, KW_NODE_ERROR_NOT_RUN | KW_NODE_ERROR_RETRY);
    assert_true(find("-TRYAGAIN Multiple keys request during rehashing of slot\r\n")->flags & KW_NODE_ERROR_VERBATIM);
}

/* Callers pass only the start of a reply. Each one is allocated exactly, so that a sanitizer sees any read past it. */
static void test_a_cut_reply_gains_no_flag(void **state KW_UNUSED) {
    for (const struct kw_node_error *row = kw_node_error_table; row->text; row++) {
        for (size_t len = 1; len <= strlen(row->text); len++) {
            char *reply = kw_malloc(len);
            reply[0] = '-';
            memcpy(reply + 1, row->text, len - 1);
            assert_int_equal(kw_node_error_find(reply, len)->flags & ~row->flags, 0);
            kw_free(reply);
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_row_hides_another),        cmocka_unit_test(test_only_what_has_not_run_is_retried),
        cmocka_unit_test(test_other_replies_have_no_flags), cmocka_unit_test(test_a_code_alone_is_not_verbatim),
        cmocka_unit_test(test_a_cut_reply_gains_no_flag),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
