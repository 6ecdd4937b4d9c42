/*
 * Commands unknown at build time are routed by the metadata that their server declares in COMMAND. Also checks that no
 * built-in command changes the state of a shared backend connection.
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
#include "cluster/catalog/planner.h"
#include "cluster/slot.h"

enum { ARGS_MAX = 32, SPECS_MAX = 2 };

static struct kw_planner *planner;

static int setup(void **state KW_UNUSED) {
    planner = kw_planner_new();
    return 0;
}

static int teardown(void **state KW_UNUSED) {
    kw_planner_free(planner);
    return 0;
}

#define AT(pos_, last_, step_, flags_)                                                                                 \
    {                                                                                                                  \
        .begin = KW_BEGIN_INDEX, .begin_at = (pos_), .find = KW_FIND_RANGE, .range = {last_, step_, 0},                \
        .flags = (flags_)                                                                                              \
    }
#define AFTER(word_, last_, step_)                                                                                     \
    {                                                                                                                  \
        .begin = KW_BEGIN_KEYWORD, .begin_at = 1, .keyword = (word_), .find = KW_FIND_RANGE, .range = {                \
            last_,                                                                                                     \
            step_,                                                                                                     \
            0                                                                                                          \
        }                                                                                                              \
    }
#define COUNTED(pos_, step_)                                                                                           \
    {                                                                                                                  \
        .begin = KW_BEGIN_INDEX, .begin_at = (pos_), .find = KW_FIND_KEYNUM, .keynum = { 0, 1, step_ }                 \
    }

/* A command as a server might declare it, and the expected routing. */
static const struct row {
    const char *name;
    uint64_t flags;
    uint32_t categories;
    int first_key;
    struct kw_key_spec specs[SPECS_MAX];
    const char *tips[2];
    enum kw_serve serve;
} rows[] = {
    /* All keys can be located, and the command declares whether it reads or writes. */
    {"t.get", KW_CMD_READONLY, 0, 1, {AT(1, 0, 1, KW_KEY_RO)}, {0}, KW_SERVE_KEYS},
    {"t.old", KW_CMD_WRITE, 0, 1, {{0}}, {0}, KW_SERVE_KEYS},
    {"t.pairs", KW_CMD_WRITE | KW_CMD_MOVABLEKEYS, 0, 0, {COUNTED(1, 2)}, {0}, KW_SERVE_KEYS},
    {"t.into", KW_CMD_WRITE | KW_CMD_MOVABLEKEYS, 0, 1, {AT(1, 0, 1, 0), AFTER("into", 0, 1)}, {0}, KW_SERVE_KEYS},
    {"t.varies", KW_CMD_WRITE, 0, 1, {AT(1, 0, 1, KW_KEY_VARIABLE_FLAGS)}, {0}, KW_SERVE_KEYS},
    {"t.waits", KW_CMD_WRITE | KW_CMD_BLOCKING, 0, 1, {AT(1, 0, 1, 0)}, {0}, KW_SERVE_BLOCKING},
    {"t.scan", KW_CMD_READONLY, 0, 1, {AT(1, 0, 1, KW_KEY_NOT_KEY)}, {"request_policy:special"}, KW_SERVE_KEYS},
    /* Some keys cannot be located, or the access mode is not declared. */
    {"t.part", KW_CMD_WRITE, 0, 1, {AT(1, 0, 1, KW_KEY_INCOMPLETE)}, {0}, KW_SERVE_REJECTED},
    {"t.dark", KW_CMD_WRITE | KW_CMD_MOVABLEKEYS, 0, 1, {AT(1, 0, 1, 0), {.flags = KW_KEY_RW}}, {0}, KW_SERVE_REJECTED},
    {"t.own", KW_CMD_WRITE | KW_CMD_MOVABLEKEYS, 0, 1, {{0}}, {0}, KW_SERVE_REJECTED},
    {"m.own", KW_CMD_MODULE | KW_CMD_WRITE, 0, 1, {AT(1, 0, 1, KW_KEY_VARIABLE_FLAGS)}, {0}, KW_SERVE_REJECTED},
    {"t.mute", KW_CMD_FAST, 0, 1, {AT(1, 0, 1, 0)}, {0}, KW_SERVE_REJECTED},
    /* Commands that affect the connection. */
    {"t.select", KW_CMD_FAST, KW_ACL_FAST | KW_ACL_CONNECTION, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.mode", KW_CMD_READONLY, KW_ACL_CONNECTION, 1, {AT(1, 0, 1, 0)}, {0}, KW_SERVE_REJECTED},
    {"t.watch", KW_CMD_READONLY, KW_ACL_TRANSACTION, 1, {AT(1, 0, 1, 0)}, {0}, KW_SERVE_REJECTED},
    {"t.login", KW_CMD_READONLY | KW_CMD_NO_AUTH, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.listen", KW_CMD_PUBSUB | KW_CMD_READONLY, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.setup", KW_CMD_DENYOOM, KW_ACL_HASH, 0, {{0}}, {"request_policy:all_shards"}, KW_SERVE_REJECTED},
    {"t.forget", 0, 0, 0, {{0}}, {"request_policy:all_shards", "response_policy:all_succeeded"}, KW_SERVE_REJECTED},
    /* Keyless commands need routing policies or must be read-only. */
    {"t.words", KW_CMD_READONLY, 0, 0, {{0}}, {0}, KW_SERVE_ANY},
    {"t.purge", KW_CMD_WRITE, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.admin", KW_CMD_READONLY | KW_CMD_ADMIN, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.quiet", KW_CMD_LOADING | KW_CMD_FAST, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.hang", KW_CMD_READONLY | KW_CMD_BLOCKING, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"t.len", KW_CMD_ADMIN, 0, 0, {{0}}, {"request_policy:all_nodes", "response_policy:agg_sum"}, KW_SERVE_SHARDS},
    {"t.flush",
     KW_CMD_WRITE,
     0,
     0,
     {{0}},
     {"request_policy:all_shards", "response_policy:all_succeeded"},
     KW_SERVE_SHARDS},
    {"t.names", KW_CMD_READONLY, 0, 0, {{0}}, {"request_policy:all_shards"}, KW_SERVE_SHARDS},
    {"t.store", KW_CMD_WRITE, 0, 0, {{0}}, {"request_policy:all_shards"}, KW_SERVE_REJECTED},
    {"t.walk", KW_CMD_READONLY, 0, 0, {{0}}, {"request_policy:special", "response_policy:special"}, KW_SERVE_REJECTED},
    {"t.odd",
     KW_CMD_READONLY,
     0,
     0,
     {{0}},
     {"request_policy:all_shards", "response_policy:special"},
     KW_SERVE_REJECTED},
    /* Subcommands of commands that Keyway rejects or handles locally. */
    {"cluster|t.flush", KW_CMD_READONLY, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"client|t.mode", KW_CMD_READONLY, 0, 0, {{0}}, {0}, KW_SERVE_REJECTED},
    {"memory|t.help", KW_CMD_READONLY, 0, 0, {{0}}, {0}, KW_SERVE_ANY},
};

static void learn(const struct row *row) {
    struct kw_command spec = {
        .name = row->name,
        .name_len = (unsigned)strlen(row->name),
        .arity = -1,
        .flags = row->flags,
        .acl_categories = row->categories,
        .first_key = row->first_key,
        .last_key = row->first_key,
        .key_step = row->first_key ? 1 : 0,
        .key_specs = row->specs,
        .tips = row->tips,
    };
    while (spec.key_spec_count < SPECS_MAX &&
           (row->specs[spec.key_spec_count].begin || row->specs[spec.key_spec_count].flags)) {
        spec.key_spec_count++;
    }
    while (spec.tip_count < KW_ARRAY_LEN(row->tips) && row->tips[spec.tip_count]) spec.tip_count++;
    assert_int_equal(kw_command_registry_learn(&spec), 1);
}

static struct kw_plan plan_line(const char *line) {
    struct kw_arg argv[ARGS_MAX];
    struct kw_plan plan;
    size_t argc = 0;
    for (size_t len; line += strspn(line, " "), (len = strcspn(line, " ")) > 0; line += len) {
        argv[argc++] = (struct kw_arg){line, len};
    }
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    assert_non_null(cmd);
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    return plan;
}

static void test_routes_by_declared_metadata(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        learn(&rows[i]);
        const struct kw_command *cmd = kw_command_by_full_name(rows[i].name, strlen(rows[i].name));
        if (cmd->serving->how != rows[i].serve) print_error("%s\n", rows[i].name);
        assert_int_equal(cmd->serving->how, rows[i].serve);
        if (rows[i].serve != KW_SERVE_REJECTED) continue;
        struct kw_plan plan;
        kw_planner_plan(planner, cmd, NULL, 0, &plan);
        assert_int_equal(plan.kind, KW_PLAN_ERROR);
        assert_non_null(strstr(plan.error->data, "' is not supported through Keyway: "));
    }
}

static void assert_slot(const char *line, const char *key) {
    struct kw_plan plan = plan_line(line);
    assert_int_equal(plan.kind, KW_PLAN_FORWARD);
    assert_int_equal(plan.slot, kw_slot_of_key(key, strlen(key)));
}

static void assert_error(const char *line, const char *begin) {
    struct kw_plan plan = plan_line(line);
    if (plan.kind != KW_PLAN_ERROR) print_error("%s\n", line);
    assert_int_equal(plan.kind, KW_PLAN_ERROR);
    assert_int_equal(strncmp(plan.error->data, begin, strlen(begin)), 0);
}

/* Every key that the specs locate affects routing. If they locate none, the command is rejected. */
static void test_routes_by_all_keys(void **state KW_UNUSED) {
    assert_slot("t.get a", "a");
    assert_error("t.get", "-ERR wrong number of arguments");
    assert_slot("t.old a", "a");
    assert_error("t.old", "-ERR wrong number of arguments");
    assert_slot("t.varies a b", "a");

    assert_slot("t.pairs 1 a 1", "a");
    assert_slot("t.pairs 2 {a}1 x {a}2 y EX 10", "a");
    assert_slot("t.pairs 2 {a}1 b {a}2 c", "a"); /* values are not keys */
    assert_error("t.pairs 2 a 1 b 2", "-CROSSSLOT");
    assert_error("t.pairs 3 {a}1 1 {a}2 2 b 2 NX", "-CROSSSLOT");
    assert_error("t.pairs 3 {a}1 1 {a}2 2", "-ERR syntax error");
    assert_error("t.pairs 0 a 1", "-ERR syntax error");
    assert_error("t.pairs 02 a 1 b 2", "-ERR syntax error");
    assert_error("t.pairs x a 1 b 2", "-ERR syntax error");

    /* An argument that is not a key but still determines the slot. */
    assert_slot("t.scan 0-{06S}-0", "06S");

    assert_slot("t.into a", "a");
    assert_slot("t.into a 1 INTO {a}b", "a");
    assert_error("t.into a 1 into b", "-CROSSSLOT");
    assert_int_equal(plan_line("t.waits a 0").kind, KW_PLAN_EXCLUSIVE);
}

/* The planner forwards no built-in command that affects the connection, apart from the exceptions below. */
static void test_no_known_command_changes_a_shared_link(void **state KW_UNUSED) {
    const uint32_t connection_categories = KW_ACL_CONNECTION | KW_ACL_TRANSACTION | KW_ACL_PUBSUB;
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (!(cmd->acl_categories & connection_categories) || cmd->container) continue;
        enum kw_serve serve = cmd->serving->how;
        /* WATCH gets a dedicated connection. PUBLISH and HELP do not change any state. */
        bool is_help = cmd->name_len > 5 && strcmp(cmd->name + cmd->name_len - 5, "|help") == 0;
        bool harmless = serve == KW_SERVE_WATCH || serve == KW_SERVE_PUBLISH || is_help;
        if (!harmless && serve != KW_SERVE_LOCAL && serve != KW_SERVE_REJECTED) print_error("%s\n", cmd->name);
        assert_true(harmless || serve == KW_SERVE_LOCAL || serve == KW_SERVE_REJECTED);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_routes_by_declared_metadata),
        cmocka_unit_test(test_routes_by_all_keys),
        cmocka_unit_test(test_no_known_command_changes_a_shared_link),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
