/* Stored key names of numbered databases: they never change, map each database to one slot, and round-trip. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"

/* Deliberately duplicated here, because changing a tag would orphan the stored keys. */
static const char *const tags[KW_DATABASES_MAX] = {
    NULL,     "{db1h}", "{db2s}",  "{db3q}",  "{db4s}",  "{db5u}",  "{db6n}",  "{db7o}",
    "{db8t}", "{db9y}", "{db10s}", "{db11n}", "{db12i}", "{db13a}", "{db14e}", "{db15e}",
};

static void test_tags_are_fixed(void **state) {
    (void)state;
    assert_null(kw_namespace_get(0));
    assert_null(kw_namespace_get(KW_DATABASES_MAX));
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        const struct kw_namespace *ns = kw_namespace_get(n);
        assert_int_equal(ns->database, n);
        assert_string_equal(ns->tag, tags[n]);
        assert_int_equal(ns->tag_len, strlen(tags[n]));
        assert_int_equal(ns->slot, kw_slot_of_key(ns->tag, ns->tag_len));
        assert_true(kw_namespace_may_use_slot((int)ns->slot));
    }
}

static void test_names_round_trip(void **state) {
    (void)state;
    static const char *const names[] = {"", "a", "{x}y", "{}", "}", "{db3q}", "{db3q}a", "{db5u}a"};
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        const struct kw_namespace *ns = kw_namespace_get(n);
        for (size_t i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
            char stored[64];
            size_t len = kw_namespace_stored_len(ns, names[i], strlen(names[i]));
            assert_true(len <= strlen(names[i]) + KW_NAME_GROWTH);
            kw_namespace_store(ns, names[i], strlen(names[i]), stored);
            assert_int_equal(kw_slot_of_key(stored, len), ns->slot);
            assert_int_equal(kw_namespace_database_of(stored, len), n);
            struct kw_arg name = kw_namespace_restore(ns, stored, len, NULL);
            assert_int_equal(name.len, strlen(names[i]));
            assert_memory_equal(name.data, names[i], name.len);
            assert_null(kw_namespace_restore(kw_namespace_get(n % 15 + 1), stored, len, NULL).data);
        }
    }
    static const char *const others[] = {"",        "{",     "{db}",    "{db0a}x", "{db3}x",
                                         "{db3r}x", "{db1h", "{db16x}", "x{db3q}"};
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++) {
        assert_int_equal(kw_namespace_database_of(others[i], strlen(others[i])), 0);
    }
}

static void test_strips_tags_from_messages(void **state) {
    (void)state;
    struct kw_str out = {0};
    const char text[] = "key '{db3q}a' and '{db3q}{db3q}b', not '{db5u}c'";
    kw_namespace_restore_text(kw_namespace_get(3), text, sizeof(text) - 1, &out);
    assert_string_equal(out.data, "key 'a' and '{db3q}b', not '{db5u}c'");
    kw_str_deinit(&out);
}

/* Stored names of distributed databases never change either, and preserve the application's hash tags. */
static void test_distributed_databases(void **state) {
    (void)state;
    static const char *const invalid[] = {"0", "16", "1-2", "one", "1,,x", "-1", "1.5"};
    unsigned databases;
    for (size_t i = 0; i < sizeof(invalid) / sizeof(invalid[0]); i++) {
        assert_false(kw_namespace_parse_spread(invalid[i], &databases));
    }
    assert_true(kw_namespace_parse_spread("", &databases));
    assert_int_equal(databases, 0);
    assert_true(kw_namespace_parse_spread("12, 3 1", &databases));
    assert_int_equal(databases, 1U << 12 | 1U << 3 | 1U << 1);
    kw_namespace_set_spread(databases);
    const struct kw_namespace *ns = kw_namespace_get(12);
    assert_string_equal(ns->tag, "<db12i>");
    assert_false(kw_namespace_is_single_slot(ns));
    assert_true(kw_namespace_is_single_slot(kw_namespace_get(2)));
    char stored[32];
    kw_namespace_store(ns, "a{user}", 7, stored);
    size_t len = kw_namespace_stored_len(ns, "a{user}", 7);
    assert_int_equal(kw_slot_of_key(stored, len), kw_slot_of_key("user", 4));
    assert_int_equal(kw_namespace_database_of(stored, len), 12);
    assert_int_equal(kw_namespace_restore(ns, stored, len, NULL).len, 7);
    assert_int_equal(kw_namespace_database_of("{db12i}a", 8), 0); /* now an ordinary name */
    assert_int_equal(kw_namespace_database_of("<db2s>a", 7), 0);
    assert_true(kw_namespace_may_use_slot(77));
    kw_namespace_set_spread(0);
}

/* A command with keys but no rule is rejected. These are rejected on purpose; a new command needs a decision. */
static void test_commands_with_keys_have_rules(void **state) {
    (void)state;
    static const char rejected[] = " migrate pfdebug restore-asking ";
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        char word[64];
        snprintf(word, sizeof(word), " %s ", cmd->name);
        bool has_keys = cmd->first_key > 0 || cmd->flags & KW_CMD_MOVABLEKEYS;
        bool has_rule = kw_name_rule(cmd) != KW_NAMES_UNKNOWN;
        if (has_keys && has_rule == (strstr(rejected, word) != NULL)) fail_msg("%s", cmd->name);
        /* A command that is mapped by its keys must have keys. */
        if (kw_name_rule(cmd) == KW_NAMES_KEYS && !has_keys) fail_msg("%s has no keys", cmd->name);
    }
}

/* kw_key_mapping_map_single() does not look at the rule. */
static void test_single_key_commands_map_only_their_key(void **state) {
    (void)state;
    assert_true(kw_command_lookup("get", 3)->single_key);
    assert_true(kw_command_lookup("set", 3)->single_key);
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (cmd->single_key && (kw_name_rule(cmd) != KW_NAMES_KEYS || abs(cmd->arity) < 2 || abs(cmd->arity_newer) < 2))
            fail_msg("%s", cmd->name);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_tags_are_fixed),
        cmocka_unit_test(test_names_round_trip),
        cmocka_unit_test(test_strips_tags_from_messages),
        cmocka_unit_test(test_distributed_databases),
        cmocka_unit_test(test_commands_with_keys_have_rules),
        cmocka_unit_test(test_single_key_commands_map_only_their_key),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
