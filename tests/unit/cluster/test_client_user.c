/* The restricted user may run every forwarded command, but no command that reconfigures a node. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"

static void test_allows_forwarded_commands(void **state KW_UNUSED) {
    struct kw_planner *planner = kw_planner_new();
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        enum kw_serve serve = cmd->serving->how;
        bool not_forwarded = serve == KW_SERVE_LOCAL || serve == KW_SERVE_SHARDS || serve == KW_SERVE_REJECTED;
        if (!not_forwarded && !cmd->container && !kw_client_user_allows(cmd)) fail_msg("%s is forwarded", cmd->name);
    }
    kw_planner_free(planner);
}

static void test_denies_admin_commands(void **state KW_UNUSED) {
    static const char *const names[] = {"cluster|reset", "cluster|failover", "config|set", "slowlog|get",
                                        "swapdb",        "migrate",          "debug",      "acl|setuser",
                                        "module|load",   "replicaof",        "shutdown",   "client|kill"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        assert_false(kw_client_user_allows(kw_command_by_full_name(names[i], strlen(names[i]))));
    }
}

static void test_builds_acl_setuser(void **state KW_UNUSED) {
    struct kw_str no_password = {0}, with_password = {0};
    kw_client_user_append_setuser(&no_password, "me", "");
    kw_client_user_append_setuser(&with_password, "me", "a b");
    assert_memory_equal(no_password.data, "*20\r\n$3\r\nACL\r\n$7\r\nSETUSER\r\n$2\r\nme\r\n$5\r\nreset\r\n", 44);
    assert_string_equal(no_password.data + no_password.len - 12, "$6\r\nnopass\r\n");
    assert_string_equal(with_password.data + with_password.len - 10, "$4\r\n>a b\r\n");
    kw_str_deinit(&no_password);
    kw_str_deinit(&with_password);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_allows_forwarded_commands),
        cmocka_unit_test(test_denies_admin_commands),
        cmocka_unit_test(test_builds_acl_setuser),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
