/*
 * The work limit and the storage quotas of the lock prefix. The tests compare charged work units, which are the same on
 * every host. Set KEYWAY_TEST_VERBOSE to also print the CPU time of each expensive script.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "meta/locks/prefix/state/emulation.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/snapshot.h"
#include "raft/pages/bytes.h"
#include "tests/unit/meta/next_record.h"

enum { USER_QUOTA = 8000, TOTAL_QUOTA = 20000, BATCH = 8 };

static struct kw_emulation_request request;
static struct kw_str value, reply;

static struct kw_meta_state *new_state(void) {
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_meta_record record = {.type = KW_META_RECORD_PUT,
                                    .table = KW_META_CONFIG,
                                    .expect = KW_EXPECT_ANY,
                                    .key = KW_EMULATION_PREFIX_SETTING,
                                    .key_len = strlen(KW_EMULATION_PREFIX_SETTING),
                                    .value = "k",
                                    .value_len = 1};
    assert_int_equal(next(meta, &record).code, 0);
    request = (struct kw_emulation_request){.op = KW_EMULATION_RUN, .now_ms = 1000, .quota = {TOTAL_QUOTA, USER_QUOTA}};
    return meta;
}

/* `args` is NULL-terminated. An empty user has no quota. */
static struct kw_meta_record record_of(const char *user, const char *const *args) {
    request.user = (struct kw_arg){user, strlen(user)};
    for (request.argc = 0; *args; args++) request.argv[request.argc++] = (struct kw_arg){*args, strlen(*args)};
    kw_str_clear(&value);
    kw_emulation_request_write(&value, &request);
    return (struct kw_meta_record){.type = KW_META_RECORD_EMULATION, .value = value.data, .value_len = value.len};
}

static const char *run_args(struct kw_meta_state *meta, const char *user, const char *const *args) {
    struct kw_emulation_reply cached;
    struct kw_meta_record record = record_of(user, args);
    assert_true(kw_emulation_reply(meta, next(meta, &record).version, &cached));
    kw_str_clear(&reply);
    kw_str_append(&reply, cached.reply.data, cached.reply.len);
    return reply.data;
}

#define RUN(meta, user, ...) run_args(meta, user, (const char *const[]){__VA_ARGS__, NULL})

/* ---- work ---- */

#define BIG(byte) "local s = ('" byte "'):rep(100):rep(400) "
#define LIST      "local t = {('x'):rep(1000):byte(1, -1)} "

static const char *const expensive[] = {
    "for i = 1, 20 do string.rep('', 1e6) end",
    "for i = 1, 20 do string.rep('', '1e6') end",
    "for i = 1, 20 do pcall(pcall, string.rep, '', 1e6) end",
    "table.insert({}, -1e6, 1)",
    BIG("x") "for i = 1, 2000 do redis.sha1hex(s) end",
    BIG("x") "for i = 1, 300 do s:upper() end",
    BIG("x") "for i = 1, 5000 do local c = s .. s end",
    BIG("x") "for i = 1, 2000 do redis.call('set', 'k', s) end",
    BIG("\\0") "for i = 1, 200 do local c = s < s end",
    BIG("1") "for i = 1, 2000 do local c = s + 1 end",
    BIG("1") "for i = 1, 2000 do tonumber(s) end",
    LIST "for i = 1, 200 do table.concat(t) end",
    LIST "for i = 1, 5000 do unpack(t) end",
    LIST "for i = 1, 2000 do table.insert(t, 1, 0) table.remove(t, 1) end",
    LIST "local function f(...) for i = 1, 5000 do select('#', ...) end end f(unpack(t))",
    "for i = 1, 5000 do local c = i + 0.1 .. i + 0.2 .. i + 0.3 end",
    "for i = 1, 5000 do string.format('%.99f', 1 / 3) end",
    "for i = 1, 5000 do pcall(error, 'x') end",
    "for i = 1, 5000 do pcall(function() return i .. {} end) end",
    "for i = 1, 5000 do local t = {{}, {}} end",
    "for i = 1, 100000 do end",
    "for i = 1, 1000 do pcall(function() for j = 1, 100000 do end end) end",
    "for i = 1, 100000 do redis.call('get', 'k') end",
    "for i = 1, 100 do redis.call('zrevrange', 'k:set', 0, -1, 'withscores') end",
    "for i = 1, 100 do redis.call('zadd', 'k:set', i, 'a') end",
    "local t = {} for i = 1, 15 do t = {t, t} end return t",
};

static void fill_sorted_set(struct kw_meta_state *meta) {
    char member[16];
    for (unsigned i = 0; i < 1000; i++) {
        snprintf(member, sizeof(member), "%u", i);
        assert_string_equal(RUN(meta, "", "zadd", "k:set", "0.1", member), ":1\r\n");
    }
}

static void test_expensive_scripts_are_rolled_back(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    char script[256];
    fill_sorted_set(meta);
    for (size_t i = 0; i < KW_ARRAY_LEN(expensive); i++) {
        snprintf(script, sizeof(script), "redis.call('set', 'k', 1) %s", expensive[i]);
        uint64_t start_us = kw_clock_thread_us();
        RUN(meta, "", "eval", script, "0");
        unsigned long long used_us = kw_clock_thread_us() - start_us;
        if (getenv("KEYWAY_TEST_VERBOSE")) print_message("%6llu us: %s\n", used_us, expensive[i]);
        if (!strstr(reply.data, "execution limit")) fail_msg("%s: %.100s", expensive[i], reply.data);
        assert_string_equal(RUN(meta, "", "exists", "k"), ":0\r\n");
    }
    kw_meta_state_free(meta);
}

enum { TEXT_BYTES = 4000, LIST_ITEMS = 200 };

/* Returns the work of a script that runs `code` with a list t and the strings A.s, A.n (digits) and A.z (zeros). */
static int64_t work_of(struct kw_meta_state *meta, const char *code) {
    char script[256];
    snprintf(script, sizeof(script),
             "local A, t = {s = ('x'):rep(%d), n = ('0'):rep(%d), z = ('\\0'):rep(%d)}, {('x'):rep(%d):byte(1, -1)} %s",
             TEXT_BYTES, TEXT_BYTES, TEXT_BYTES, LIST_ITEMS, code);
    struct kw_meta_record record = record_of("", (const char *const[]){"eval", script, "0", NULL});
    struct kw_meta_record_result result = next(meta, &record);
    struct kw_emulation_reply cached;
    assert_true(kw_emulation_reply(meta, result.version, &cached));
    if (cached.reply.data[0] == '-') fail_msg("%s: %.*s", code, (int)cached.reply.len, cached.reply.data);
    return (int64_t)result.work;
}

/* Each call is compared with a call of `type` on the same arguments, which leaves only the function's own charge. */
static void test_library_functions_are_charged_by_size(void **state KW_UNUSED) {
    enum { TEXT = 3 * TEXT_BYTES, LIST_WORK = 100 * LIST_ITEMS };
    static const struct {
        const char *function, *arguments;
        int64_t min_work;
    } calls[] = {
        {"tonumber", "A.n", TEXT},           {"math.abs", "A.n", TEXT},        {"math.ceil", "A.n", TEXT},
        {"math.floor", "A.n", TEXT},         {"math.max", "A.n", TEXT},        {"math.min", "A.n", TEXT},
        {"string.byte", "A.s", TEXT},        {"string.char", "A.n", TEXT},     {"string.format", "'%.99f', 0.1", 10000},
        {"string.lower", "A.s", TEXT},       {"string.rep", "'', 4000", TEXT}, {"string.reverse", "A.s", TEXT},
        {"string.sub", "A.s, 2", TEXT},      {"string.upper", "A.s", TEXT},    {"redis.sha1hex", "A.s", TEXT},
        {"unpack", "t", LIST_WORK},          {"table.concat", "t", LIST_WORK}, {"table.insert", "t, 1, 0", LIST_WORK},
        {"table.remove", "t, 1", LIST_WORK},
    };
    struct kw_meta_state *meta = new_state();
    char call[64], baseline[64];
    for (size_t i = 0; i < KW_ARRAY_LEN(calls); i++) {
        snprintf(call, sizeof(call), "%s(%s)", calls[i].function, calls[i].arguments);
        snprintf(baseline, sizeof(baseline), "type(%s)", calls[i].arguments);
        int64_t work = work_of(meta, call) - work_of(meta, baseline);
        if (work < calls[i].min_work) fail_msg("%s was charged only %lld units", call, (long long)work);
    }
    kw_meta_state_free(meta);
}

static void test_operators_are_charged_by_operand_size(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    int64_t small = work_of(meta, "local c = t[1] < t[1]"), text = work_of(meta, "local c = A.s < A.s");
    assert_true(text - small >= TEXT_BYTES / 8);
    assert_true(work_of(meta, "local c = A.z < A.z") - text >= 20 * (int64_t)TEXT_BYTES);
    assert_true(work_of(meta, "local c = A.n + A.n") - text >= 2 * (int64_t)TEXT_BYTES);
    kw_meta_state_free(meta);
}

static void test_compilation_is_charged(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    struct kw_str script = {0};
    kw_str_append_text(&script, "-- a comment also ends at a carriage return\rreturn ARGV");
    for (unsigned i = 0; i < 2000; i++) kw_str_append_text(&script, " or ARGV");
    assert_non_null(strstr(RUN(meta, "", "eval", script.data, "0"), "execution limit"));
    kw_str_deinit(&script);
    kw_meta_state_free(meta);
}

/* Reusing the slot of a deleted key depends on the new key's hash, which for a table is its address. */
static void test_work_does_not_depend_on_addresses(void **state KW_UNUSED) {
    static const char script[] = "local t, keys = {}, {} for i = 1, 150 do keys[i] = {} t[keys[i]] = 1 "
                                 "if i > 3 then t[keys[i - 3]] = nil end end";
    struct kw_meta_state *meta = new_state();
    struct kw_meta_record record = record_of("", (const char *const[]){"eval", script, "0", NULL});
    void *padding[BATCH];
    uint64_t work = next(meta, &record).work;
    for (unsigned i = 0; i < BATCH; i++) {
        padding[i] = kw_malloc(64); /* the size of a Lua table */
        assert_int_equal(next(meta, &record).work, work);
    }
    for (unsigned i = 0; i < BATCH; i++) kw_free(padding[i]);
    kw_meta_state_free(meta);
}

static void collect(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    ((struct kw_meta_record_result *)ctx)[nth] = *result;
}

static void test_entry_skips_commands_after_limit(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    struct kw_meta_record_result results[BATCH];
    struct kw_str entry = {0};
    struct kw_meta_record record = record_of("", (const char *const[]){"eval", "for i = 1, 100000 do end", "0", NULL});
    kw_entry_begin(&entry, 0);
    for (unsigned i = 0; i < BATCH; i++) {
        kw_put64(record.request_id, i + 1);
        kw_meta_record_encode(&entry, &record);
    }
    kw_entry_end(&entry, BATCH);
    assert_int_equal(kw_meta_machine_apply(meta, 10, entry.data, entry.len, collect, results), 0);
    for (unsigned i = 0; i < BATCH; i++) assert_int_equal(results[i].code, i == 0 ? 0 : KW_ELIMIT);
    struct kw_meta_record_result again = next(meta, &record);
    assert_int_equal(again.code, 0);
    assert_false(again.duplicate);
    kw_str_deinit(&entry);
    kw_meta_state_free(meta);
}

/* ---- quotas ---- */

/* Sets keys until the user is rejected, and returns how many were stored. */
static unsigned fill(struct kw_meta_state *meta, const char *user) {
    char key[32];
    for (unsigned count = 0;; count++) {
        assert_true(count < 1000);
        snprintf(key, sizeof(key), "k:%s:%03u", user, count);
        if (RUN(meta, user, "set", key, "token", "px", "5000")[0] == '-') return count;
    }
}

static void test_user_quotas_are_separate_within_total(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    unsigned count = fill(meta, "ann");
    assert_non_null(strstr(reply.data, "'lock-prefix-user-quota'"));
    assert_int_equal(fill(meta, "bob"), count);
    assert_in_range(fill(meta, "eve"), 1, count - 1);
    assert_non_null(strstr(reply.data, "total quota"));
    assert_in_range(kw_emulation_stored_bytes(meta), TOTAL_QUOTA - 100, TOTAL_QUOTA);
    kw_meta_state_free(meta);
}

static void test_renew_and_release_work_over_quota(void **state KW_UNUSED) {
    static const char with_marker[] =
        "redis.call('del', 'k:ann:001') return redis.call('set', 'k:marker', ('x'):rep(200))";
    struct kw_meta_state *meta = new_state();
    fill(meta, "ann");
    assert_string_equal(RUN(meta, "ann", "eval", with_marker, "0"), "+OK\r\n");
    request.quota = (struct kw_emulation_usage){100, 100};
    assert_string_equal(RUN(meta, "ann", "pexpire", "k:ann:000", "9000"), ":1\r\n");
    assert_string_equal(RUN(meta, "someone-else", "set", "k:ann:000", "other", "xx"), "+OK\r\n");
    assert_memory_equal(RUN(meta, "ann", "set", "k:ann:000", "a longer token"), "-OOM ", 5);
    assert_string_equal(RUN(meta, "ann", "get", "k:ann:000"), "$5\r\nother\r\n");
    assert_string_equal(RUN(meta, "ann", "del", "k:ann:000"), ":1\r\n");
    kw_meta_state_free(meta);
}

static void test_usage_survives_snapshot_until_expiry(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state();
    struct kw_str bytes = {0};
    struct kw_arg user;
    char why[128];
    size_t count;
    fill(meta, "ann");
    uint64_t used = kw_emulation_store_largest_user(meta, &user);
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(&bytes, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
    assert_int_equal(kw_meta_machine_load(meta, bytes.data, bytes.len, why, sizeof(why)), 0);
    assert_int_equal(kw_emulation_store_largest_user(meta, &user), used);
    assert_true(kw_arg_is(&user, "ann"));
    request.now_ms += 6000;
    for (unsigned i = 0; i < 100; i++) RUN(meta, "ann", "exists", "k");
    assert_int_equal(kw_emulation_store_largest_user(meta, &user), 0);
    assert_int_equal(kw_emulation_stored_bytes(meta), 0);
    kw_str_deinit(&bytes);
    kw_meta_state_free(meta);
}

static int deinit(void **state KW_UNUSED) {
    kw_str_deinit(&value);
    kw_str_deinit(&reply);
    return 0;
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_expensive_scripts_are_rolled_back),
        cmocka_unit_test(test_library_functions_are_charged_by_size),
        cmocka_unit_test(test_operators_are_charged_by_operand_size),
        cmocka_unit_test(test_compilation_is_charged),
        cmocka_unit_test(test_work_does_not_depend_on_addresses),
        cmocka_unit_test(test_entry_skips_commands_after_limit),
        cmocka_unit_test(test_user_quotas_are_separate_within_total),
        cmocka_unit_test(test_renew_and_release_work_over_quota),
        cmocka_unit_test(test_usage_survives_snapshot_until_expiry),
    };
    return cmocka_run_group_tests(tests, NULL, deinit);
}
