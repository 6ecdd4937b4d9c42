/* Checks the table in docs/concepts/consistency.md, "Requests that may have caused the failure". */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "cluster/catalog/repeat_rule.h"

static void expect_ordinary(const char *names, bool expected) {
    for (struct kw_arg rest = kw_arg_of(names); rest.len > 0;) {
        struct kw_arg name = kw_arg_cut(&rest, ' ');
        const struct kw_command *cmd = kw_command_by_full_name(name.data, name.len);
        assert_non_null(cmd);
        if (kw_repeat_rule_is_ordinary(cmd) != expected) fail_msg("%s has the wrong class", cmd->name);
    }
}

static void test_ordinary_commands(void **state KW_UNUSED) {
    expect_ordinary("get set mget mset del incr hgetall smembers lrange ltrim zrange zrevrange zremrangebyscore", true);
    expect_ordinary("xadd xrange scan multi exec info script|load function|list", true);
    expect_ordinary("eval evalsha eval_ro evalsha_ro fcall fcall_ro keys sort sort_ro restore lcs bitop", false);
    expect_ordinary("sunion sinterstore zdiff zunionstore srandmember hrandfield zrandmember", false);
}

static void test_records(void **state KW_UNUSED) {
    assert_int_equal(kw_repeat_rule_risk_of_record(0, 0), KW_RISK_UNPROVEN);
    assert_int_equal(kw_repeat_rule_risk_of_record(2, 100), KW_RISK_UNPROVEN);
    assert_int_equal(kw_repeat_rule_risk_of_record(3, 99999), KW_RISK_FAST_SO_FAR);
    assert_int_equal(kw_repeat_rule_risk_of_record(1000000, 100000), KW_RISK_UNPROVEN);
}

static void test_table(void **state KW_UNUSED) {
    const enum kw_node_loss columns[] = {kw_repeat_rule_classify_loss(true, 3000000),
                                         kw_repeat_rule_classify_loss(false, 100000),
                                         kw_repeat_rule_classify_loss(false, 100001)};
    static const bool rows[][3] = {[KW_RISK_ORDINARY] = {true, true, true},
                                   [KW_RISK_FAST_SO_FAR] = {true, true, false},
                                   [KW_RISK_UNPROVEN] = {false, false, false}};
    for (enum kw_repeat_risk risk = 0; risk < KW_ARRAY_LEN(rows); risk++) {
        assert_true(kw_repeat_rule_allows(risk, KW_NODE_LOSS_NONE, true));
        for (size_t i = 0; i < KW_ARRAY_LEN(columns); i++) {
            assert_int_equal(kw_repeat_rule_allows(risk, columns[i], false), rows[risk][i]);
            assert_false(kw_repeat_rule_allows(risk, columns[i], true));
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_ordinary_commands), cmocka_unit_test(test_records),
                                       cmocka_unit_test(test_table)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
