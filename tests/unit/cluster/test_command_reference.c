/*
 * The generated command reference. Its notes must refer to existing commands, its merge descriptions must match the
 * proxy, and every command must have one row that agrees with the planner.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/catalog/command.h"
#include "cluster/catalog/planner.h"
#include "proxy/request/fan_out.h"
#include "tests/tools/reference/reference.h"

struct row {
    const char *name, *text;
};

static const struct row descriptions[] = {
#define HOW(name, text) {name, text},
#include "tests/tools/reference/deviation_table.inc"
};

static const struct row deviations[] = {
#define DEVIATION(name, text) {name, text},
#include "tests/tools/reference/deviation_table.inc"
};

static const struct row unsupported[] = {
#define REJECTED(name, traits, why) {name, why},
#include "cluster/catalog/serve_table.inc"
};

static struct kw_planner *planner;
static char *page; /* owned */

static int setup(void **state KW_UNUSED) {
    size_t size;
    planner = kw_planner_new();
    FILE *to = open_memstream(&page, &size);
    kw_command_reference_write(to);
    return fclose(to);
}

static int teardown(void **state KW_UNUSED) {
    kw_planner_free(planner);
    free(page);
    return 0;
}

static const struct kw_command *command_of(const char *name) {
    const struct kw_command *cmd = kw_command_by_full_name(name, strlen(name));
    if (!cmd || strcmp(cmd->name, name) != 0) assert_string_equal(name, "a name of the command table");
    return cmd;
}

static void check_texts(const struct row *rows, size_t count) {
    for (size_t i = 0; i < count; i++) {
        command_of(rows[i].name);
        size_t len = strlen(rows[i].text);
        assert_true(len > 0 && rows[i].text[len - 1] != ' ');
        assert_null(strpbrk(rows[i].text, "\r\n|"));
        for (size_t k = 0; k < i; k++) assert_string_not_equal(rows[k].name, rows[i].name);
    }
}

static void test_notes_refer_to_known_commands(void **state KW_UNUSED) {
    check_texts(descriptions, KW_ARRAY_LEN(descriptions));
    check_texts(deviations, KW_ARRAY_LEN(deviations));
}

/* An unsupported command has a reason but no other notes. */
static void test_unsupported_commands_have_no_notes(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(descriptions); i++) {
        assert_int_not_equal(command_of(descriptions[i].name)->serving->how, KW_SERVE_REJECTED);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(deviations); i++) {
        const struct kw_command *cmd = command_of(deviations[i].name);
        if (!cmd->container) assert_int_not_equal(cmd->serving->how, KW_SERVE_REJECTED);
    }
}

static const char *description_of(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(descriptions); i++) {
        if (strcmp(descriptions[i].name, cmd->name) == 0) return descriptions[i].text;
    }
    assert_string_equal(cmd->name, "a command with a row HOW");
    return NULL;
}

/* Two broadcast commands have the same description if and only if they use the same merge function. */
static void test_merge_descriptions_match_the_proxy(void **state KW_UNUSED) {
    const struct kw_command *all[64];
    size_t count = 0;
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (cmd->serving->how != KW_SERVE_SHARDS || cmd->container) continue;
        assert_true(count < KW_ARRAY_LEN(all));
        all[count++] = cmd;
    }
    assert_true(count > 10);
    for (size_t i = 0; i < count; i++) {
        for (size_t k = 0; k < i; k++) {
            bool same =
                kw_fan_out_merge_for(all[i], KW_SERVE_SHARDS) == kw_fan_out_merge_for(all[k], KW_SERVE_SHARDS) &&
                !((all[i]->traits ^ all[k]->traits) & KW_TRAIT_SCRIPT_LOAD); /* it needs only one shard */
            if (same != (strcmp(description_of(all[i]), description_of(all[k])) == 0)) {
                assert_string_equal(all[i]->name, all[k]->name);
            }
        }
    }
}

/* Returns the rest of the row whose first cell has `CONFIG GET` or similar, or NULL. `*count` gets the number of rows.
 */
static const char *find_row(const struct kw_command *cmd, unsigned *count) {
    char name[128];
    snprintf(name, sizeof(name), "`%s`", cmd->name);
    for (char *c = name; *c; c++) {
        if (*c >= 'a' && *c <= 'z') *c = (char)(*c - 32);
        if (*c == '|') *c = ' ';
    }
    const char *found = NULL;
    *count = 0;
    for (const char *row = page; (row = strstr(row, "\n| `")); row++) {
        const char *at = memmem(row, 2 + strcspn(row + 2, "|"), name, strlen(name));
        if (!at) continue;
        found = at;
        ++*count;
    }
    return found;
}

static bool row_has(const char *row, const char *text) {
    const char *at = strstr(row, text);
    return at && at < row + strcspn(row, "\n");
}

/* Returns true if the planner rejects the command regardless of its arguments. */
static bool is_unsupported(const struct kw_command *cmd) {
    struct kw_arg argv[16];
    struct kw_plan plan;
    size_t argc = (size_t)abs(cmd->arity);
    for (size_t i = 0; i < argc; i++) argv[i] = (struct kw_arg){"x", 1};
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    return plan.kind == KW_PLAN_ERROR && strstr(plan.error->data, "is not supported through Keyway");
}

static void test_every_command_has_a_row(void **state KW_UNUSED) {
    unsigned rows = 0, count;
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        const char *row = find_row(cmd, &count);
        bool listed = !cmd->container || strcmp(cmd->name, "command") == 0;
        if (count != listed) assert_string_equal(cmd->name, listed ? "a command with one row" : "no container");
        rows += count;
        if (!listed) continue;
        if (row_has(row, "| Unsupported |") != is_unsupported(cmd))
            assert_string_equal(cmd->name, "a command that the planner rejects");
        assert_false(row_has(row, "| Unsupported |  |"));
    }
    /* There must be no other names. Table headers do not match this prefix. */
    unsigned backticks = 0;
    for (const char *at = page; (at = strstr(at, "\n| `"));) {
        for (at += 2; *at != '|'; at++) backticks += *at == '`';
    }
    assert_int_equal(backticks, 2 * rows);
}

static void test_unsupported_commands_show_their_reason(void **state KW_UNUSED) {
    unsigned seen = 0, count;
    for (size_t i = 0; i < KW_ARRAY_LEN(unsupported); i++) {
        /* test_planner.c checks that only newer commands are missing from the table. */
        const struct kw_command *cmd = kw_command_by_full_name(unsupported[i].name, strlen(unsupported[i].name));
        if (!cmd || cmd->serving->how != KW_SERVE_REJECTED || cmd->container) continue;
        const char *row = find_row(cmd, &count);
        assert_non_null(row);
        if (!row_has(row, unsupported[i].text)) assert_string_equal(cmd->name, unsupported[i].text);
        seen++;
    }
    assert_true(seen > 5);
}

static void test_deviations_are_listed(void **state KW_UNUSED) {
    unsigned count;
    for (size_t i = 0; i < KW_ARRAY_LEN(deviations); i++) {
        const struct kw_command *cmd = command_of(deviations[i].name);
        const char *row = find_row(cmd, &count);
        if (row)
            assert_true(row_has(row, deviations[i].text));
        else
            assert_true(cmd->container);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_notes_refer_to_known_commands),
        cmocka_unit_test(test_unsupported_commands_have_no_notes),
        cmocka_unit_test(test_merge_descriptions_match_the_proxy),
        cmocka_unit_test(test_every_command_has_a_row),
        cmocka_unit_test(test_unsupported_commands_show_their_reason),
        cmocka_unit_test(test_deviations_are_listed),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
