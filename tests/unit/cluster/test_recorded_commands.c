/*
 * Routing of commands that are missing from Keyway's table, using COMMAND output recorded from newer servers
 * (tests/servers/record.py). Every recorded command must have a row here.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>
#include <hiredis/hiredis.h>

#include "base/base.h"
#include "cluster/catalog/planner.h"
#include "cluster/slot.h"

#define RECORDINGS_DIR "tests/unit/cluster/commands/"

enum { ARGS_MAX = 16, ANY = -1, REJECTED = -2, LOCAL = -3, SHARDS = -4 };

static struct kw_planner *planner;

/* A call, and either the key that determines its slot or another expected route. */
static const struct row {
    const char *call, *key;
    int where;
} rows[] = {
    /* Valkey 9.1 */
    {"client|import-source on", NULL, REJECTED},
    {"cluster|cancelslotmigrations", NULL, REJECTED},
    {"cluster|flushslot 5", NULL, REJECTED},
    {"cluster|getslotmigrations", NULL, REJECTED},
    {"cluster|migrateslots slotsrange 1", NULL, REJECTED},
    {"cluster|syncslots x", NULL, REJECTED},
    {"clusterscan 0-{06S}-0", NULL, REJECTED},
    {"commandlog|get 10 slow", NULL, LOCAL},
    {"commandlog|help", NULL, ANY},
    {"commandlog|len slow", NULL, LOCAL},
    {"commandlog|reset slow", NULL, LOCAL},
    {"delifeq a 1", "a", 0},
    {"msetex 2 {a}1 b {a}2 c ex 10", "a", 0},
    {"msetex 2 a 1 b 2", NULL, REJECTED},
    /* Both */
    {"hexpire a 10 fields 1 f", "a", 0},
    {"hexpireat a 10 fields 1 f", "a", 0},
    {"hexpiretime a fields 1 f", "a", 0},
    {"hgetdel a fields 1 f", "a", 0},
    {"hgetex a fields 1 f", "a", 0},
    {"hpersist a fields 1 f", "a", 0},
    {"hpexpire a 10 fields 1 f", "a", 0},
    {"hpexpireat a 10 fields 1 f", "a", 0},
    {"hpexpiretime a fields 1 f", "a", 0},
    {"hpttl a fields 1 f", "a", 0},
    {"hsetex a fields 1 f v", "a", 0},
    {"httl a fields 1 f", "a", 0},
    /* Redis 8.0: the vector set module */
    {"vadd a values 1 1 e", "a", 0},
    {"vcard", NULL, REJECTED},
    {"vcard a", "a", 0},
    {"vdim a", "a", 0},
    {"vemb a e", "a", 0},
    {"vgetattr a e", "a", 0},
    {"vinfo a", "a", 0},
    {"vismember a e", "a", 0},
    {"vlinks a e", "a", 0},
    {"vrandmember a", "a", 0},
    {"vrem a e", "a", 0},
    {"vsetattr a e x", "a", 0},
    {"vsim a ele e", "a", 0},
};

/* Learns the commands in a recording. The file uses LF line endings, which are converted to CRLF. */
static int learn(const char *name) {
    FILE *file = fopen(name, "r");
    assert_non_null(file);
    redisReader *reader = redisReaderCreate();
    char line[512];
    while (fgets(line, sizeof(line), file)) {
        size_t len = strcspn(line, "\n");
        redisReaderFeed(reader, line, len);
        redisReaderFeed(reader, "\r\n", 2);
    }
    fclose(file);
    void *reply = NULL;
    assert_int_equal(redisReaderGetReply(reader, &reply), REDIS_OK);
    assert_non_null(reply);
    int added = kw_command_registry_learn_reply(reply);
    freeReplyObject(reply);
    redisReaderFree(reader);
    return added;
}

static int setup(void **state KW_UNUSED) {
    planner = kw_planner_new();
    assert_true(learn(RECORDINGS_DIR "valkey-9.1") > 20);
    assert_true(learn(RECORDINGS_DIR "redis-8.0") > 10);
    return 0;
}

static int teardown(void **state KW_UNUSED) {
    kw_planner_free(planner);
    return 0;
}

/* Splits a call into arguments. "container|sub" becomes two. */
static size_t split_args(const char *call, struct kw_arg *argv) {
    size_t argc = 0;
    for (size_t len; *call; call += len + (call[len] != '\0')) {
        len = strcspn(call, argc == 0 ? " |" : " ");
        argv[argc++] = (struct kw_arg){call, len};
    }
    return argc;
}

static void check(const struct row *row) {
    struct kw_arg argv[ARGS_MAX];
    struct kw_plan plan;
    size_t argc = split_args(row->call, argv);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    assert_non_null(cmd);
    assert_int_equal(cmd->origin, KW_COMMAND_LEARNED);
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    int where = plan.kind == KW_PLAN_ERROR    ? REJECTED
                : plan.kind == KW_PLAN_LOCAL  ? LOCAL
                : plan.kind == KW_PLAN_SHARDS ? SHARDS
                : plan.slot < 0               ? ANY
                                              : plan.slot;
    int expected = row->key ? (int)kw_slot_of_key(row->key, strlen(row->key)) : row->where;
    if (where != expected) print_error("%s\n", row->call);
    assert_int_equal(where, expected);
}

static void test_routes_recorded_commands(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) check(&rows[i]);
}

static void test_every_recorded_command_has_a_row(void **state KW_UNUSED) {
    for (unsigned id = kw_command_table_count(); id < kw_command_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (cmd->container) continue;
        bool found = false;
        for (size_t i = 0; i < KW_ARRAY_LEN(rows) && !found; i++) {
            found = strcspn(rows[i].call, " ") == cmd->name_len && memcmp(rows[i].call, cmd->name, cmd->name_len) == 0;
        }
        if (!found) print_error("%s has no row\n", cmd->name);
        assert_true(found);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_routes_recorded_commands),
        cmocka_unit_test(test_every_recorded_command_has_a_row),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
