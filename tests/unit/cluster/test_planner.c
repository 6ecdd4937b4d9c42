/*
 * The planner: routing, splitting, and the errors for rejected commands. The expected errors for unknown commands and
 * subcommands were recorded from Redis 7.0.15.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/planner.h"
#include "cluster/slot.h"

enum { ARGS_MAX = 32 };

static struct kw_planner *planner;

static int setup(void **state KW_UNUSED) {
    planner = kw_planner_new();
    return 0;
}

static int teardown(void **state KW_UNUSED) {
    kw_planner_free(planner);
    return 0;
}

/* Splits `line` at spaces. "BIG" becomes a large argument whose payload is stored elsewhere. */
static size_t split_args(const char *line, struct kw_arg *argv) {
    size_t argc = 0;
    for (;;) {
        line += strspn(line, " ");
        size_t len = strcspn(line, " ");
        if (len == 0) return argc;
        assert_true(argc < ARGS_MAX);
        bool big = len == 3 && memcmp(line, "BIG", 3) == 0;
        argv[argc++] = (struct kw_arg){big ? NULL : line, big ? 1 << 20 : len};
        line += len;
    }
}

static struct kw_plan plan_line(const char *line) {
    struct kw_arg argv[ARGS_MAX];
    struct kw_plan plan;
    size_t argc = split_args(line, argv);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    assert_non_null(cmd);
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    return plan;
}

static int slot_of(const char *key) {
    return (int)kw_slot_of_key(key, strlen(key));
}

static void assert_route(const char *line, enum kw_plan_kind kind, int slot) {
    struct kw_plan plan = plan_line(line);
    if (plan.kind != kind || plan.slot != slot) print_error("%s\n", line);
    assert_int_equal(plan.kind, kind);
    assert_int_equal(plan.slot, slot);
}

static void assert_rejected(const char *line, const char *error) {
    struct kw_plan plan = plan_line(line);
    assert_int_equal(plan.kind, KW_PLAN_ERROR);
    assert_string_equal(plan.error->data, error);
}

static void test_routes_single_key_by_slot(void **state KW_UNUSED) {
    assert_int_equal(slot_of("foo"), 12182); /* CLUSTER KEYSLOT foo */
    assert_route("GET foo", KW_PLAN_FORWARD, 12182);
    assert_route("set foo bar EX 10", KW_PLAN_FORWARD, 12182);
    assert_route("SET foo BIG", KW_PLAN_FORWARD, 12182);
    assert_route("HSET {foo}x f v", KW_PLAN_FORWARD, 12182);
    assert_route("GET {}foo", KW_PLAN_FORWARD, slot_of("{}foo"));
    assert_route("MGET foo", KW_PLAN_FORWARD, 12182);
    assert_route("DEL foo", KW_PLAN_FORWARD, 12182);
    assert_route("OBJECT ENCODING foo", KW_PLAN_FORWARD, 12182);
    assert_route("XREAD COUNT 5 STREAMS foo 0", KW_PLAN_FORWARD, 12182);
}

static void test_same_slot_keys_are_not_split(void **state KW_UNUSED) {
    int slot = slot_of("t");
    assert_route("MGET {t}1 {t}2 {t}3", KW_PLAN_FORWARD, slot);
    assert_route("MSET {t}1 a {t}2 BIG", KW_PLAN_FORWARD, slot);
    assert_route("DEL {t}1 {t}1", KW_PLAN_FORWARD, slot);
    assert_route("RENAME a{t} b{t}", KW_PLAN_FORWARD, slot);
    assert_route("SINTERSTORE {t}d {t}a {t}b", KW_PLAN_FORWARD, slot);
    assert_route("ZUNIONSTORE {t}d 2 {t}a {t}b WEIGHTS 1 2", KW_PLAN_FORWARD, slot);
    assert_route("EVAL script 2 {t}a {t}b other", KW_PLAN_FORWARD, slot);
    assert_route("SORT {t}a STORE {t}b", KW_PLAN_FORWARD, slot);
}

static void assert_part(const struct kw_plan *plan, unsigned part, const char *slot_key, uint32_t count,
                        const uint32_t *keys) {
    assert_int_equal(plan->parts[part].slot, slot_of(slot_key));
    assert_int_equal(plan->parts[part].key_count, count);
    for (uint32_t i = 0; i < count; i++) {
        assert_int_equal(plan->order[plan->parts[part].start + i], keys[i]);
        assert_int_equal(plan->key_part[keys[i]], part);
    }
}

static void test_split_groups_by_slot_in_order_of_appearance(void **state KW_UNUSED) {
    struct kw_plan plan = plan_line("MGET {b}1 {a}1 {b}2 c {a}2 {b}1");
    assert_int_equal(plan.kind, KW_PLAN_SPLIT);
    assert_int_equal(plan.serve, KW_SERVE_SPLIT_GET);
    assert_int_equal(plan.key_count, 6);
    assert_int_equal(plan.part_count, 3);
    assert_part(&plan, 0, "b", 3, (const uint32_t[]){0, 2, 5});
    assert_part(&plan, 1, "a", 2, (const uint32_t[]){1, 4});
    assert_part(&plan, 2, "c", 1, (const uint32_t[]){3});

    plan = plan_line("MSET a 1 {b}1 2 {a} BIG");
    assert_int_equal(plan.serve, KW_SERVE_SPLIT_SET);
    assert_int_equal(plan.part_count, 2);
    assert_part(&plan, 0, "a", 2, (const uint32_t[]){0, 2});
    assert_part(&plan, 1, "b", 1, (const uint32_t[]){1});
    assert_int_equal(plan.keys[2], 5); /* its index in argv */

    /* Nodes have a single database. proxy/keyspace/copy.c handles COPY between numbered databases. */
    assert_route("COPY {t}a {t}b DB 0 REPLACE", KW_PLAN_FORWARD, slot_of("t"));
    assert_rejected("COPY {t}a {t}b replace db 1",
                    "-ERR Copying to another database is not allowed in cluster mode\r\n");

    /* A cross-slot MSET with a missing value must be rejected before anything is sent. */
    assert_rejected("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command\r\n");

    static const char *const sums[] = {"DEL a b", "UNLINK a b", "EXISTS a b", "TOUCH a b"};
    for (size_t i = 0; i < KW_ARRAY_LEN(sums); i++) {
        plan = plan_line(sums[i]);
        assert_int_equal(plan.kind, KW_PLAN_SPLIT);
        assert_int_equal(plan.serve, KW_SERVE_SPLIT_SUM);
        assert_int_equal(plan.part_count, 2);
    }
}

/* Builds an MGET of `count` keys. The names follow the arguments in the same allocation. */
static struct kw_arg *many_keys(size_t count) {
    struct kw_arg *argv = malloc((count + 1) * (sizeof(*argv) + 16));
    assert_non_null(argv);
    char *names = (char *)(argv + count + 1);
    argv[0] = (struct kw_arg){"MGET", 4};
    for (size_t i = 0; i < count; i++) {
        int len = snprintf(names + 16 * i, 16, "key:%zu", i);
        argv[i + 1] = (struct kw_arg){names + 16 * i, (size_t)len};
    }
    return argv;
}

static void test_ten_thousand_keys_are_each_in_one_part(void **state KW_UNUSED) {
    enum { COUNT = 10000 };
    struct kw_arg *argv = many_keys(COUNT);
    struct kw_plan plan;
    kw_planner_plan(planner, kw_command_lookup("mget", 4), argv, COUNT + 1, &plan);
    assert_int_equal(plan.kind, KW_PLAN_SPLIT);
    assert_int_equal(plan.key_count, COUNT);
    static bool slot_seen[KW_SLOT_COUNT], key_seen[COUNT];
    uint32_t start = 0;
    for (unsigned p = 0; p < plan.part_count; p++) {
        const struct kw_plan_part *part = &plan.parts[p];
        assert_false(slot_seen[part->slot]);
        slot_seen[part->slot] = true;
        assert_int_equal(part->start, start);
        start += part->key_count;
        for (uint32_t k = part->start; k < start; k++) {
            uint32_t key = plan.order[k];
            assert_true(key < COUNT && !key_seen[key]);
            assert_true(k == part->start || plan.order[k - 1] < key);
            key_seen[key] = true;
            assert_int_equal(plan.key_part[key], p);
            assert_int_equal(kw_slot_of_key(argv[plan.keys[key]].data, argv[plan.keys[key]].len), part->slot);
        }
    }
    assert_int_equal(start, COUNT);
    free(argv);
}

/* Returns the CPU seconds for `rounds` plans of `count` keys. */
static double time_plans(size_t count, int rounds) {
    struct kw_arg *argv = many_keys(count);
    struct kw_plan plan;
    const struct kw_command *mget = kw_command_lookup("mget", 4);
    clock_t from = clock();
    for (int i = 0; i < rounds; i++) kw_planner_plan(planner, mget, argv, count + 1, &plan);
    double took = (double)(clock() - from) / CLOCKS_PER_SEC;
    assert_int_equal(plan.kind, KW_PLAN_SPLIT);
    free(argv);
    return took;
}

static void test_grouping_is_linear(void **state KW_UNUSED) {
    time_plans(100000, 1); /* warm up the scratch buffers */
    double few = time_plans(1000, 200);
    double many = time_plans(100000, 2);
    assert_true(many < few * 15 + 0.05); /* same total keys; quadratic would be 100x */
}

static void test_reports_out_of_memory(void **state KW_UNUSED) {
    int failures = 0;
    for (long nth = 1;; nth++) {
        struct kw_planner *fresh = kw_planner_new();
        struct kw_arg *argv = many_keys(500);
        struct kw_plan plan;
        kw_alloc_fail_nth(nth);
        kw_planner_plan(fresh, kw_command_lookup("mget", 4), argv, 501, &plan);
        kw_alloc_fail_nth(0);
        bool done = plan.kind == KW_PLAN_SPLIT;
        if (!done) {
            assert_int_equal(plan.kind, KW_PLAN_ERROR);
            assert_string_equal(plan.error->data, "-ERR out of memory\r\n");
            kw_planner_plan(fresh, kw_command_lookup("mget", 4), argv, 501, &plan); /* the planner recovers */
            assert_int_equal(plan.kind, KW_PLAN_SPLIT);
            failures++;
        }
        kw_planner_free(fresh);
        free(argv);
        if (done) break;
    }
    assert_true(failures >= 4);
}

static void test_marks_cross_slot_commands(void **state KW_UNUSED) {
    static const char *const lines[] = {"RENAME foo bar", "SUNIONSTORE {foo}x a{foo} bar y", "EVAL script 2 foo bar",
                                        "MSETNX foo 1 bar 2", "BLPOP foo bar 0"};
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) {
        struct kw_plan plan = plan_line(lines[i]);
        assert_int_equal(plan.kind, KW_PLAN_ERROR);
        assert_true(plan.cross_slot);
    }
}

static void test_unsupported_commands_give_a_reason(void **state KW_UNUSED) {
    assert_rejected("PFSELFTEST",
                    "-ERR 'pfselftest' is not supported through Keyway: run it directly on the Redis node\r\n");
    assert_rejected("SWAPDB 0 1",
                    "-ERR 'swapdb' is not supported through Keyway: stored key names include the database number "
                    "and cannot all be renamed atomically\r\n");
    assert_rejected("DEBUG SLEEP 0",
                    "-ERR 'debug' is not supported through Keyway: run it directly on the Redis node\r\n");
    /* A container's entry applies to its subcommands. */
    assert_rejected("MODULE UNLOAD x",
                    "-ERR 'module|unload' is not supported through Keyway: load modules in the configuration "
                    "file of each Redis node\r\n");
    /* Rejected regardless of the keys. */
    assert_rejected("MIGRATE host 6379 foo 0 100",
                    "-ERR 'migrate' is not supported through Keyway: use keyway-cli reshard to migrate slots\r\n");
}

static void test_routes_by_slot_argument(void **state KW_UNUSED) {
    assert_route("CLUSTER COUNTKEYSINSLOT 5", KW_PLAN_FORWARD, 5);
    assert_route("CLUSTER GETKEYSINSLOT 16383 10", KW_PLAN_FORWARD, 16383);
    /* An invalid slot goes to any node, which reports the error. */
    assert_route("CLUSTER COUNTKEYSINSLOT x", KW_PLAN_FORWARD, -1);
    assert_route("CLUSTER COUNTKEYSINSLOT 16384", KW_PLAN_FORWARD, -1);
    assert_route("SPUBLISH foo x", KW_PLAN_FORWARD, 12182);
    assert_route("PUBLISH foo x", KW_PLAN_FORWARD, -1);
    assert_route("WATCH foo", KW_PLAN_EXCLUSIVE, 12182);
}

static void test_serve_table_matches_command_table(void **state KW_UNUSED) {
    const struct kw_serving *row;
    for (size_t i = 0; (row = kw_serving_row(i)); i++) {
        const struct kw_command *cmd = kw_command_by_full_name(row->name, strlen(row->name));
        if (!cmd != !!(row->traits & KW_TRAIT_NEWER)) fail_msg("%s: is it in the command table?", row->name);
        if (cmd) assert_ptr_equal(cmd->serving, row);
        assert_int_equal(row->how == KW_SERVE_REJECTED, row->why && row->why[0]);
        for (size_t k = 0; k < i; k++) assert_string_not_equal(kw_serving_row(k)->name, row->name);
    }
}

/* Every command that the proxy handles locally must have a handler. */
static void test_local_commands_have_handlers(void **state KW_UNUSED) {
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        bool can_run = !cmd->container || cmd->arity == -1;
        if (cmd->serving->how != KW_SERVE_LOCAL || !can_run) continue;
        if (cmd->serving->handler == KW_HANDLER_NONE) fail_msg("%s has no LOCAL row", cmd->name);
    }
}

static void test_subcommands_inherit_container_traits(void **state KW_UNUSED) {
    assert_true(kw_command_by_full_name("client|id", 9)->traits & KW_TRAIT_CACHING);
    assert_true(kw_command_by_full_name("cluster|addslots", 16)->traits & KW_TRAIT_CLUSTER);
    unsigned both = KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_9;
    assert_int_equal(kw_command_by_full_name("cluster|keyslot", 15)->traits, both);
    assert_int_equal(kw_command_lookup("get", 3)->traits, 0);
}

static void test_routes_keyless_commands(void **state KW_UNUSED) {
    assert_route("PING", KW_PLAN_LOCAL, -1);
    assert_route("CONFIG GET maxmemory", KW_PLAN_LOCAL, -1);
    assert_route("CLIENT ID", KW_PLAN_LOCAL, -1);
    assert_route("DBSIZE", KW_PLAN_SHARDS, -1);
    assert_route("KEYS *", KW_PLAN_SHARDS, -1);
    assert_route("LOLWUT", KW_PLAN_FORWARD, -1);
    assert_route("EVAL script 0", KW_PLAN_FORWARD, -1);
    assert_route("EVAL script 0 foo bar", KW_PLAN_FORWARD, -1);
    assert_route("EVALSHA 0123 0", KW_PLAN_FORWARD, -1);
    assert_route("FCALL name 0", KW_PLAN_FORWARD, -1);
    /* If the keys cannot be located, any node reports the error. */
    assert_route("EVAL script many foo", KW_PLAN_FORWARD, -1);
    assert_route("EVAL script 5 foo", KW_PLAN_FORWARD, -1);
    assert_route("ZUNIONSTORE d nothing a", KW_PLAN_FORWARD, -1);
}

static void test_blocking_commands_get_dedicated_link(void **state KW_UNUSED) {
    int slot = slot_of("s");
    assert_route("BLPOP s 0", KW_PLAN_EXCLUSIVE, slot);
    assert_route("BLPOP {s}1 {s}2 0", KW_PLAN_EXCLUSIVE, slot);
    assert_route("BLMOVE {s}1 {s}2 LEFT RIGHT 0", KW_PLAN_EXCLUSIVE, slot);
    assert_route("BRPOPLPUSH {s}1 {s}2 0", KW_PLAN_EXCLUSIVE, slot);
    assert_route("BZPOPMIN s 0", KW_PLAN_EXCLUSIVE, slot);
    assert_route("BLMPOP 0 2 {s}1 {s}2 LEFT", KW_PLAN_EXCLUSIVE, slot);
    assert_route("XREAD BLOCK 0 STREAMS s $", KW_PLAN_EXCLUSIVE, slot);
    assert_route("xread count 1 block 0 streams s $", KW_PLAN_EXCLUSIVE, slot);
    assert_route("XREAD STREAMS s 0", KW_PLAN_FORWARD, slot);
    assert_route("XREAD COUNT 1 STREAMS {s}block {s}b 0 0", KW_PLAN_FORWARD, slot);
    assert_route("XREAD STREAMS block 0", KW_PLAN_FORWARD, slot_of("block")); /* a key named "block" */
    assert_route("XREADGROUP GROUP g c BLOCK 5 STREAMS s >", KW_PLAN_EXCLUSIVE, slot);
    assert_route("XREADGROUP GROUP g c NOACK STREAMS s >", KW_PLAN_FORWARD, slot);
}

/* ---- Early planning, for streamed requests ---- */

static void assert_early(const char *line, size_t have, int known, int slot) {
    struct kw_arg argv[ARGS_MAX];
    size_t argc = split_args(line, argv);
    /* The planner must not read arguments that have not arrived. */
    struct kw_arg *exact = malloc(have * sizeof(*exact));
    assert_non_null(exact);
    memcpy(exact, argv, have * sizeof(*exact));
    int got_slot = -7;
    const struct kw_command *cmd = kw_command_lookup(argv[0].data, argv[0].len);
    assert_non_null(cmd);
    int got = kw_planner_plan_early(planner, cmd, exact, argc, have, &got_slot);
    free(exact);
    if (got != known) print_error("%s, %zu\n", line, have);
    assert_int_equal(got, known);
    if (known) assert_int_equal(got_slot, slot);
}

static void test_early_plans_are_certain(void **state KW_UNUSED) {
    int k = slot_of("k");
    assert_early("SET k BIG", 1, 0, 0);
    assert_early("SET k BIG", 2, 1, k);
    assert_early("SET k BIG", 3, 1, k);
    assert_early("SET k BIG EX 10", 3, 1, k);
    assert_early("APPEND k BIG", 3, 1, k);
    assert_early("HSET k f1 BIG f2 v2", 4, 1, k);
    assert_early("GET BIG", 2, 0, 0); /* the key is not readable */
    assert_early("MSET k BIG", 3, 1, k);
    assert_early("MSET k BIG b 2", 3, 0, 0);
    assert_early("MSET k 1 b BIG", 5, 0, 0);
    assert_early("MSET {k}1 1 {k}2 BIG", 5, 1, k);
    assert_early("DEL k BIG", 3, 0, 0);
    assert_early("EVAL BIG 1 k a", 2, 0, 0);
    assert_early("EVAL BIG 1 k a", 4, 1, k);
    assert_early("EVAL script 1 k BIG more", 3, 0, 0);
    assert_early("EVAL script 1 k BIG more", 5, 1, k);
    assert_early("EVAL script 2 k other BIG", 5, 0, 0); /* several slots */
    assert_early("EVAL script 0 BIG", 4, 0, 0);
    assert_early("EVAL script many BIG", 4, 0, 0);
    assert_early("ECHO BIG", 2, 0, 0);
    assert_early("PING BIG", 2, 0, 0);
    assert_early("SYNC", 1, 0, 0);
}

/* An early plan must match the final plan. */
static void test_early_plan_matches_final_plan(void **state KW_UNUSED) {
    static const char *const lines[] = {"SET k v",
                                        "SET k v EX 10",
                                        "MSET {k}1 a {k}2 b",
                                        "MSET a 1 b 2",
                                        "EVAL s 2 {k}a {k}b x",
                                        "EVAL s 2 a b",
                                        "DEL a b",
                                        "RENAME {k}a {k}b",
                                        "ZUNIONSTORE {k}d 2 {k}a {k}b",
                                        "SORT k GET # BY nosort STORE {k}d",
                                        "XADD k * f v",
                                        "LPUSH k a b c",
                                        "GEORADIUS k 1 1 1 m STORE {k}d",
                                        "XREAD STREAMS k 0"};
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) {
        struct kw_arg argv[ARGS_MAX];
        struct kw_plan plan = plan_line(lines[i]);
        enum kw_plan_kind kind = plan.kind;
        int slot = plan.slot;
        size_t argc = split_args(lines[i], argv);
        int before = 0;
        for (size_t have = 1; have <= argc; have++) {
            int early_slot = -7;
            int early = kw_planner_plan_early(planner, kw_command_lookup(argv[0].data, argv[0].len), argv, argc, have,
                                              &early_slot);
            assert_true(early >= before); /* never retracted */
            before = early;
            if (!early) continue;
            assert_int_equal(kind, KW_PLAN_FORWARD);
            assert_int_equal(early_slot, slot);
        }
        assert_int_equal(before, kind == KW_PLAN_FORWARD);
    }
}

/* ---- Error messages ---- */

static void assert_unknown(const struct kw_arg *argv, size_t argc, const char *want) {
    struct kw_str out = {0};
    kw_planner_unknown_error(&out, argv, argc);
    assert_string_equal(out.data, want);
    kw_str_deinit(&out);
}

#define ARG(text)                                                                                                      \
    { text, sizeof(text) - 1 }
#define TEN(c) c c c c c c c c c c

static void test_unknown_command_error_matches_redis(void **state KW_UNUSED) {
    const struct kw_arg plain[] = {ARG("nosuch"), ARG("a"), ARG("b b"), ARG("c\r\nd"), ARG("e\0f"), ARG("")};
    assert_unknown(plain, 6, "-ERR unknown command 'nosuch', with args beginning with: 'a' 'b b' 'c  d' 'e' '' \r\n");
    assert_unknown(plain, 1, "-ERR unknown command 'nosuch', with args beginning with: \r\n");
    const struct kw_arg long_name[] = {ARG(TEN("nnnnnnnnnn") TEN("nnnnnnnnnn")), ARG("a")};
    assert_unknown(
        long_name, 2,
        "-ERR unknown command '" TEN("nnnnnnnnnn") "nnnnnnnnnnnnnnnnnnnnnnnnnnnn', with args beginning with: "
                                                   "'a' \r\n");
    const struct kw_arg long_args[] = {ARG("nosuch"), ARG(TEN("aaaaaaaaaa")), ARG(TEN("bbbbbbbbbb")), ARG("z")};
    assert_unknown(long_args, 4,
                   "-ERR unknown command 'nosuch', with args beginning with: '" TEN(
                       "aaaaaaaaaa") "' 'bbbbbbbbbbbbbbbbbbbbbbbbb' \r\n");
    const struct kw_arg big[] = {ARG("nosuch"), {NULL, 1 << 20}, ARG("z")};
    assert_unknown(big, 3, "-ERR unknown command 'nosuch', with args beginning with: '' 'z' \r\n");
}

static void test_unknown_subcommand_error_matches_redis(void **state KW_UNUSED) {
    struct kw_str out = {0};
    const struct kw_arg config[] = {ARG("config"), ARG("nosuch"), ARG("x")};
    kw_planner_unknown_sub_error(&out, kw_command_lookup("config", 6), config);
    assert_string_equal(out.data, "-ERR unknown subcommand 'nosuch'. Try CONFIG HELP.\r\n");
    kw_str_clear(&out);
    const struct kw_arg xgroup[] = {ARG("xgroup"), ARG("Foo")};
    kw_planner_unknown_sub_error(&out, kw_command_lookup("xgroup", 6), xgroup);
    assert_string_equal(out.data, "-ERR unknown subcommand 'Foo'. Try XGROUP HELP.\r\n");
    kw_str_clear(&out);
    kw_planner_arity_error(&out, kw_command_lookup("get", 3));
    kw_planner_arity_error(&out, kw_command_by_full_name("config|get", 10));
    assert_string_equal(out.data, "-ERR wrong number of arguments for 'get' command\r\n"
                                  "-ERR wrong number of arguments for 'config|get' command\r\n");
    kw_str_deinit(&out);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_routes_single_key_by_slot),
        cmocka_unit_test(test_same_slot_keys_are_not_split),
        cmocka_unit_test(test_split_groups_by_slot_in_order_of_appearance),
        cmocka_unit_test(test_ten_thousand_keys_are_each_in_one_part),
        cmocka_unit_test(test_grouping_is_linear),
        cmocka_unit_test(test_reports_out_of_memory),
        cmocka_unit_test(test_marks_cross_slot_commands),
        cmocka_unit_test(test_unsupported_commands_give_a_reason),
        cmocka_unit_test(test_routes_by_slot_argument),
        cmocka_unit_test(test_serve_table_matches_command_table),
        cmocka_unit_test(test_local_commands_have_handlers),
        cmocka_unit_test(test_subcommands_inherit_container_traits),
        cmocka_unit_test(test_routes_keyless_commands),
        cmocka_unit_test(test_blocking_commands_get_dedicated_link),
        cmocka_unit_test(test_early_plans_are_certain),
        cmocka_unit_test(test_early_plan_matches_final_plan),
        cmocka_unit_test(test_unknown_command_error_matches_redis),
        cmocka_unit_test(test_unknown_subcommand_error_matches_redis),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
