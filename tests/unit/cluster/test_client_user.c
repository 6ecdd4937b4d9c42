/* The restricted user: what is forwarded as it is, alone or in a transaction, it may run; and nothing that changes a
 * node. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"

static void test_forwarded_commands(void **state KW_UNUSED) {
    struct kw_planner *planner = kw_planner_new();
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        enum kw_serve serve = cmd->serving->how;
        bool elsewhere = serve == KW_SERVE_ANSWERED || serve == KW_SERVE_SHARDS || serve == KW_SERVE_REFUSED;
        if (!elsewhere && !cmd->container && !kw_client_user_may(cmd)) fail_msg("%s is forwarded", cmd->name);
    }
    kw_planner_free(planner);
}

static void test_what_it_may_not(void **state KW_UNUSED) {
    static const char *const names[] = {"cluster|reset", "cluster|failover", "config|set", "slowlog|get",
                                        "swapdb",        "migrate",          "debug",      "acl|setuser",
                                        "module|load",   "replicaof",        "shutdown",   "client|kill"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        assert_false(kw_client_user_may(kw_command_by_full_name(names[i], strlen(names[i]))));
    }
}

static void test_the_command_that_makes_it(void **state KW_UNUSED) {
    struct kw_str open = {0}, closed = {0};
    kw_client_user_make(&open, "me", "");
    kw_client_user_make(&closed, "me", "a b");
    assert_memory_equal(open.data, "*19\r\n$3\r\nACL\r\n$7\r\nSETUSER\r\n$2\r\nme\r\n$5\r\nreset\r\n", 44);
    assert_string_equal(open.data + open.len - 12, "$6\r\nnopass\r\n");
    assert_string_equal(closed.data + closed.len - 10, "$4\r\n>a b\r\n");
    kw_str_deinit(&open);
    kw_str_deinit(&closed);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_forwarded_commands),
        cmocka_unit_test(test_what_it_may_not),
        cmocka_unit_test(test_the_command_that_makes_it),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
