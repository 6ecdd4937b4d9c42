/* ACL behavior that cannot be compared with Redis 7.0: rules for commands learned at run time, and rate limits. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "cluster/acl/check.h"
#include "cluster/acl/users.h"

static enum kw_denial check_command(const struct kw_users *users, const char *name, const char *command) {
    size_t argc;
    struct kw_arg *argv = kw_user_split_rules(command, strlen(command), &argc);
    const struct kw_user *user = kw_users_find(users, &(struct kw_arg){name, strlen(name)});
    enum kw_denial denial = kw_acl_check_command(user, 0, kw_command_resolve(argv, argc), argv, argc).denial;
    kw_free(argv);
    return denial;
}

static void learn(const char *name, uint64_t flags, uint32_t categories) {
    struct kw_command spec = {.name = name,
                              .name_len = (unsigned)strlen(name),
                              .arity = -2,
                              .flags = flags,
                              .acl_categories = categories,
                              .first_key = 1,
                              .last_key = 1,
                              .key_step = 1};
    assert_int_equal(kw_command_registry_learn(&spec), 1);
}

static void test_rules_apply_to_commands_learned_later(void **state) {
    static const char file[] = "user most +@all -@dangerous -m.named ~a %R~r\nuser few +@read ~*";
    struct kw_acl_context context = {.requirepass = "", .any_name = true};
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_parse(&(struct kw_arg){file, sizeof(file) - 1}, "", &context, &errors);
    (void)state;
    learn("m.plain", 0, 0);
    learn("m.named", 0, KW_ACL_READ);
    learn("m.risky", 0, KW_ACL_DANGEROUS);
    learn("m.movable", KW_CMD_MOVABLEKEYS, KW_ACL_READ);
    assert_int_equal(check_command(users, "most", "m.plain a"), KW_DENIED_NOTHING);
    assert_int_equal(check_command(users, "most", "m.plain r"), KW_DENIED_KEY); /* not declared read-only */
    assert_int_equal(check_command(users, "most", "m.named a"), KW_DENIED_COMMAND);
    assert_int_equal(check_command(users, "most", "m.risky a"), KW_DENIED_COMMAND);
    assert_int_equal(check_command(users, "most", "m.movable a"), KW_DENIED_KEY);
    assert_int_equal(check_command(users, "few", "m.movable a"), KW_DENIED_NOTHING);
    assert_int_equal(check_command(users, "few", "m.plain a"), KW_DENIED_COMMAND);
    kw_users_unref(users);
}

static unsigned spend_all(struct kw_quota *quota, uint64_t now_ms) {
    unsigned count = 0;
    for (; !kw_quota_wait_ms(quota, KW_QUOTA_REQUESTS, now_ms * 1000); count++) {
        kw_quota_spend(quota, KW_QUOTA_REQUESTS, 100, 1, now_ms * 1000);
    }
    return count;
}

static void test_burst_is_limited_to_one_second(void **state) {
    struct kw_quota *quota = kw_quota_new();
    (void)state;
    assert_int_equal(spend_all(quota, 5000), 100);
    assert_int_equal(spend_all(quota, 5250), 25);
    assert_int_equal(spend_all(quota, 60000), 100);
    kw_quota_unref(quota);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_rules_apply_to_commands_learned_later),
        cmocka_unit_test(test_burst_is_limited_to_one_second),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
