/* Stored names of numbered databases: fixed for ever, each database in its slot, and the way back. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "cluster/slot.h"

/* Written out here once more: who changes a tag loses the keys that are stored. */
static const char *const tags[KW_DATABASES_MAX] = {
    NULL,     "{db1h}", "{db2s}",  "{db3q}",  "{db4s}",  "{db5u}",  "{db6n}",  "{db7o}",
    "{db8t}", "{db9y}", "{db10s}", "{db11n}", "{db12i}", "{db13a}", "{db14e}", "{db15e}",
};

static void test_tags_are_fixed(void **state) {
    (void)state;
    assert_null(kw_space_of(0));
    assert_null(kw_space_of(KW_DATABASES_MAX));
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        const struct kw_space *space = kw_space_of(n);
        assert_int_equal(space->database, n);
        assert_string_equal(space->tag, tags[n]);
        assert_int_equal(space->tag_len, strlen(tags[n]));
        assert_int_equal(space->slot, kw_slot_of_key(space->tag, space->tag_len));
        assert_true(kw_space_may_own((int)space->slot));
    }
}

static void test_names_come_back(void **state) {
    (void)state;
    static const char *const names[] = {"", "a", "{x}y", "{}", "}", "{db3q}", "{db3q}a", "{db5u}a"};
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        const struct kw_space *space = kw_space_of(n);
        for (size_t i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
            char stored[64];
            size_t len = kw_space_stored_length(space, names[i], strlen(names[i]));
            assert_true(len <= strlen(names[i]) + KW_NAME_GROWTH);
            kw_space_store(space, names[i], strlen(names[i]), stored);
            assert_int_equal(kw_slot_of_key(stored, len), space->slot);
            assert_int_equal(kw_space_owner(stored, len), n);
            struct kw_arg name = kw_space_restore(space, stored, len, NULL);
            assert_int_equal(name.len, strlen(names[i]));
            assert_memory_equal(name.data, names[i], name.len);
            assert_null(kw_space_restore(kw_space_of(n % 15 + 1), stored, len, NULL).data);
        }
    }
    static const char *const others[] = {"",        "{",     "{db}",    "{db0a}x", "{db3}x",
                                         "{db3r}x", "{db1h", "{db16x}", "x{db3q}"};
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++) {
        assert_int_equal(kw_space_owner(others[i], strlen(others[i])), 0);
    }
}

static void test_texts_are_cleaned(void **state) {
    (void)state;
    struct kw_str out = {0};
    const char text[] = "key '{db3q}a' and '{db3q}{db3q}b', not '{db5u}c'";
    kw_space_clean(kw_space_of(3), text, sizeof(text) - 1, &out);
    assert_string_equal(out.data, "key 'a' and '{db3q}b', not '{db5u}c'");
    kw_str_deinit(&out);
}

/* Stored names of spread databases are fixed, too, and leave the application's own hash tags in force. */
static void test_spread_databases(void **state) {
    (void)state;
    static const char *const wrong[] = {"0", "16", "1-2", "one", "1,,x", "-1", "1.5"};
    unsigned databases;
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++) {
        assert_false(kw_space_parse_spread(wrong[i], &databases));
    }
    assert_true(kw_space_parse_spread("", &databases));
    assert_int_equal(databases, 0);
    assert_true(kw_space_parse_spread("12, 3 1", &databases));
    assert_int_equal(databases, 1U << 12 | 1U << 3 | 1U << 1);
    kw_space_spread(databases);
    const struct kw_space *space = kw_space_of(12);
    assert_string_equal(space->tag, "<db12i>");
    assert_false(kw_space_is_whole(space));
    assert_true(kw_space_is_whole(kw_space_of(2)));
    char stored[32];
    kw_space_store(space, "a{user}", 7, stored);
    size_t len = kw_space_stored_length(space, "a{user}", 7);
    assert_int_equal(kw_slot_of_key(stored, len), kw_slot_of_key("user", 4));
    assert_int_equal(kw_space_owner(stored, len), 12);
    assert_int_equal(kw_space_restore(space, stored, len, NULL).len, 7);
    assert_int_equal(kw_space_owner("{db12i}a", 8), 0); /* a name like others now */
    assert_int_equal(kw_space_owner("<db2s>a", 7), 0);
    assert_true(kw_space_may_own(77));
    kw_space_spread(0);
}

/* A command with keys that has no rule is refused. These are, on purpose; a new one has to be thought about. */
static void test_commands_with_keys_have_rules(void **state) {
    (void)state;
    static const char refused[] = " migrate pfdebug restore-asking ";
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        char word[64];
        snprintf(word, sizeof(word), " %s ", cmd->name);
        bool has_keys = cmd->first_key > 0 || cmd->flags & KW_CMD_MOVABLEKEYS;
        bool has_rule = kw_name_rule(cmd) != KW_NAMES_UNKNOWN;
        if (has_keys && has_rule == (strstr(refused, word) != NULL)) fail_msg("%s", cmd->name);
        /* What is mapped by its keys must have some. */
        if (kw_name_rule(cmd) == KW_NAMES_KEYS && !has_keys) fail_msg("%s has no keys", cmd->name);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_tags_are_fixed),
        cmocka_unit_test(test_names_come_back),
        cmocka_unit_test(test_texts_are_cleaned),
        cmocka_unit_test(test_spread_databases),
        cmocka_unit_test(test_commands_with_keys_have_rules),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
