/*
 * Tests lock emulation in the state machine: expiry, rejected commands, rollback, the script sandbox, and determinism.
 * Reply compatibility with Redis is covered by tests/integration/locks/test_lock_emulation.py.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "meta/locks/prefix/state/emulation.h"
#include "meta/machine/machine.h"
#include "meta/state/snapshot.h"
#include "raft/pages/bytes.h"
#include "tests/unit/meta/next_record.h"

/* ---- helpers ---- */

#define START UINT64_C(1700000000000)

static struct kw_emulation_request request;
static uint64_t now_ms, last_id;
static struct kw_str reply;

static struct kw_meta_state *new_state(const char *prefix) {
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_meta_record record = {.type = KW_META_RECORD_PUT,
                                    .table = KW_META_CONFIG,
                                    .expect = KW_EXPECT_ANY,
                                    .key = KW_EMULATION_PREFIX_SETTING,
                                    .key_len = strlen(KW_EMULATION_PREFIX_SETTING),
                                    .value = prefix,
                                    .value_len = strlen(prefix)};
    assert_int_equal(next(meta, &record).code, 0);
    now_ms = START;
    return meta;
}

static void request_begin(enum kw_emulation_op op) {
    request.op = op;
    request.now_ms = now_ms;
    request.argc = 0;
    request.db = 0;
}

static void add_arg(const char *arg, size_t len) {
    request.argv[request.argc++] = (struct kw_arg){arg, len};
}

static struct kw_meta_record_result submit(struct kw_meta_state *meta, uint64_t id) {
    struct kw_str value = {0};
    kw_emulation_request_write(&value, &request);
    struct kw_meta_record record = {.type = KW_META_RECORD_EMULATION, .value = value.data, .value_len = value.len};
    if (id) kw_put64(record.request_id, id);
    assert_int_equal(kw_meta_record_check(&record), 0);
    struct kw_meta_record_result result = next(meta, &record);
    kw_str_deinit(&value);
    return result;
}

/* Applies the current request and returns its reply. */
static const char *execute(struct kw_meta_state *meta, uint64_t id) {
    struct kw_emulation_reply cached;
    struct kw_meta_record_result result = submit(meta, id);
    kw_str_clear(&reply);
    if (!kw_emulation_reply(meta, result.version, &cached)) return "forgotten";
    kw_str_append(&reply, cached.reply.data, cached.reply.len);
    return reply.data;
}

/* Builds the current request from a space-separated command. */
static void parse_command(const char *command) {
    request_begin(KW_EMULATION_RUN);
    while (*command) {
        size_t len = strcspn(command, " ");
        add_arg(command, len);
        command += len + (command[len] == ' ');
    }
}

static const char *run(struct kw_meta_state *meta, const char *command) {
    parse_command(command);
    return execute(meta, ++last_id);
}

static const char *eval(struct kw_meta_state *meta, const char *script, const char *key) {
    request_begin(KW_EMULATION_RUN);
    add_arg("eval", 4);
    add_arg(script, strlen(script));
    add_arg("1", 1);
    add_arg(key, strlen(key));
    return execute(meta, ++last_id);
}

static unsigned roll_back(struct kw_meta_state *meta, uint64_t id) {
    request_begin(KW_EMULATION_ROLLBACK);
    memset(request.id, 0, sizeof(request.id));
    kw_put64(request.id, id);
    return (unsigned)submit(meta, 0).version;
}

/* Returns true if the command would change nothing. */
static bool is_idle(struct kw_meta_state *meta, const char *command) {
    struct kw_str out = {0};
    parse_command(command);
    uint64_t work;
    bool idle = kw_emulation_dry_run(meta, &request, &out, &work);
    assert_int_equal(idle, out.len > 0);
    kw_str_deinit(&out);
    return idle;
}

static size_t key_count(const struct kw_meta_state *meta) {
    return kw_pages_table_count(kw_meta_state_table(meta, KW_META_EMULATION_KEYS));
}

/* ---- names ---- */

static void test_prefix_matches_wrapped_names(void **state KW_UNUSED) {
    static const struct {
        const char *prefixes, *name;
        bool matches;
    } rows[] = {
        {"lock:", "lock:a", true},
        {"lock:", "mutex:lock:a", true},
        {"lock:", ":1:lock:a", true},
        {"lock:", "redisson_unlock_latch:{lock:a}:id", true},
        {"lock:", "@simple-redis-mutex:lock-lock:a", true},
        {"lock:", "block:a", false},
        {"lock:", "my_lock:a", false},
        {"lock:", "lock", false},
        {"", "lock:a", false},
        {"  ", "lock:a", false},
        {"a: *:lock", "orders:7:lock", true},
        {"a: *:lock", "orders:7:locks", false},
        {"a: *:lock", "a:1", true},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        struct kw_arg prefixes = {rows[i].prefixes, strlen(rows[i].prefixes)};
        struct kw_arg name = {rows[i].name, strlen(rows[i].name)};
        if (kw_emulation_name_matches(&prefixes, &name) != rows[i].matches)
            fail_msg("'%s' and '%s'", rows[i].prefixes, rows[i].name);
    }
}

static void test_rejects_keys_outside_prefix(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_memory_equal(run(meta, "set x 1"), "-ERR 'x' is not on the lock prefix 'k'", 38);
    assert_memory_equal(eval(meta, "redis.call('set', KEYS[1], 1) return redis.call('get', 'x')", "k"),
                        "-ERR 'x' is not", 15);
    assert_int_equal(key_count(meta), 0);
    kw_meta_state_free(meta);
}

/* ---- time ---- */

static void test_lease_expires_by_replicated_clock(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(run(meta, "set k ann nx px 1000"), "+OK\r\n");
    assert_true(is_idle(meta, "set k bob nx px 1000"));
    now_ms += 1000;
    assert_string_equal(run(meta, "set k bob nx px 1000"), "$-1\r\n");
    now_ms -= 700; /* a new leader's clock lags; state time must not go back */
    assert_string_equal(run(meta, "pttl k"), ":0\r\n");
    assert_int_equal(kw_emulation_clock(meta), START + 1000);
    now_ms += 701;
    assert_false(is_idle(meta, "get k")); /* the expiry must be committed, so that no later leader revives the key */
    assert_string_equal(run(meta, "set k bob nx px 1000"), "+OK\r\n");
    kw_meta_state_free(meta);
}

static void test_expired_keys_are_removed(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    char command[64];
    for (unsigned i = 0; i < 1000; i++) {
        snprintf(command, sizeof(command), "set k%u x px %u", i, i % 10 ? 100 : 100000);
        run(meta, command);
    }
    assert_int_equal(key_count(meta), 1000);
    assert_true(kw_emulation_needs_time(meta));
    now_ms += 200;
    for (unsigned i = 0; i < 5; i++) {
        request_begin(KW_EMULATION_TICK);
        submit(meta, 0);
    }
    assert_int_equal(key_count(meta), 100);
    kw_meta_state_free(meta);
}

/* ---- rollback ---- */

static void test_undelivered_grant_is_rolled_back(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(run(meta, "set k ann nx"), "+OK\r\n");
    uint64_t grant_id = last_id;
    assert_int_equal(roll_back(meta, grant_id), 1);
    assert_string_equal(run(meta, "exists k"), ":0\r\n");
    assert_int_equal(roll_back(meta, grant_id), 0);

    run(meta, "set k ann nx");
    grant_id = last_id;
    run(meta, "pexpire k 5000"); /* the client has seen the grant */
    assert_int_equal(roll_back(meta, grant_id), 0);

    run(meta, "del k");
    assert_int_equal(roll_back(meta, last_id), 0); /* a release is never rolled back */
    assert_string_equal(run(meta, "exists k"), ":0\r\n");
    kw_meta_state_free(meta);
}

static void test_observed_grant_is_permanent(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    run(meta, "set k ann nx");
    uint64_t grant_id = last_id;
    assert_true(is_idle(meta, "set k bob nx")); /* this reply does not reveal the holder */
    assert_false(is_idle(meta, "get k"));
    assert_string_equal(run(meta, "get k"), "$3\r\nann\r\n");
    assert_true(is_idle(meta, "get k"));
    assert_int_equal(roll_back(meta, grant_id), 0);
    kw_meta_state_free(meta);
}

static void test_multi_key_rollback_is_atomic(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    eval(meta, "redis.call('set', 'k1', 'ann') redis.call('set', 'k2', 'ann') return 1", "k1");
    uint64_t grant_id = last_id;
    run(meta, "pexpire k1 5000");
    assert_int_equal(roll_back(meta, grant_id), 0);
    assert_string_equal(run(meta, "exists k2"), ":1\r\n");
    kw_meta_state_free(meta);
}

static void test_rollback_undoes_one_reentrant_acquire(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    run(meta, "hincrby k ann 1");
    run(meta, "hincrby k ann 1");
    assert_int_equal(roll_back(meta, last_id), 1);
    assert_string_equal(run(meta, "hincrby k ann 1"), ":2\r\n");
    kw_meta_state_free(meta);
}

static void test_retry_returns_cached_reply(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(run(meta, "set k ann nx"), "+OK\r\n");
    parse_command("set k ann nx");
    assert_string_equal(execute(meta, last_id), "+OK\r\n");
    assert_string_equal(run(meta, "set k ann nx"), "$-1\r\n");
    kw_meta_state_free(meta);
}

/* ---- scripts ---- */

static void test_failed_script_keeps_its_writes(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_memory_equal(eval(meta, "redis.call('set', KEYS[1], 'x') return redis.call('incr', KEYS[1])", "k"),
                        "-ERR value is not", 17);
    assert_string_equal(run(meta, "get k"), "$1\r\nx\r\n");
    kw_meta_state_free(meta);
}

/* Scripts that exceed the work limit are in test_lock_prefix_limits.c. */
static void test_rejected_script_writes_nothing(void **state KW_UNUSED) {
    static const char *const scripts[] = {
        "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], 'y') redis.call('xadd', KEYS[1], '*', 'a', 'b')",
        "redis.call('set', KEYS[1], 'y') redis.pcall('lpush', KEYS[1], 'a') return 1",
        "redis.call('set', KEYS[1], 'y') local s = 'x' while true do s = s .. s end",
        "redis.call('set', KEYS[1], 'y') local t = {} t[1] = t return t",
        "redis.call('set', KEYS[1], ('y'):rep(70000))",
    };
    struct kw_meta_state *meta = new_state("k");
    run(meta, "set k x px 1000");
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        const char *actual = eval(meta, scripts[i], "k");
        if (strncmp(actual, "-ERR ", 5) != 0) fail_msg("%s: %s", scripts[i], actual);
        assert_string_equal(run(meta, "get k"), "$1\r\nx\r\n");
        assert_string_equal(run(meta, "pttl k"), ":1000\r\n");
    }
    kw_meta_state_free(meta);
}

static void test_sandbox_hides_unsafe_functions(void **state KW_UNUSED) {
    static const char *const names[] = {
        "os",       "io",       "debug",   "package", "require",      "load",           "loadstring",
        "loadfile", "dofile",   "getfenv", "setfenv", "getmetatable", "setmetatable",   "rawget",
        "rawset",   "rawequal", "pairs",   "next",    "coroutine",    "collectgarbage", "newproxy",
        "print",    "_G",       "xpcall",  "module",  "gcinfo",
    };
    static const char *const fields[] = {
        "string.dump", "string.find", "string.gsub", "string.gmatch", "string.match", "math.random",
        "math.sin",    "table.sort",  "('').dump",   "('').gsub",     "redis.log",
    };
    struct kw_meta_state *meta = new_state("k");
    char script[128];
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        snprintf(script, sizeof(script), "return %s", names[i]);
        if (!strstr(eval(meta, script, "k"), "nonexistent global variable")) fail_msg("%s is exposed", names[i]);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        snprintf(script, sizeof(script), "return type(%s)", fields[i]);
        if (strcmp(eval(meta, script, "k"), "$3\r\nnil\r\n") != 0) fail_msg("%s is exposed", fields[i]);
    }
    assert_string_equal(eval(meta, "return tostring({}) .. tostring(redis.call)", "k"), "$13\r\ntablefunction\r\n");
    assert_memory_equal(eval(meta, "\033Lua", "k"), "-ERR Error compiling", 20);
    kw_meta_state_free(meta);
}

static void test_unused_scripts_are_evicted(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    char script[64];
    for (unsigned i = 0; i < KW_EMULATION_SCRIPTS_MAX + 20; i++) {
        snprintf(script, sizeof(script), "return %u", i);
        eval(meta, script, "k");
    }
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_EMULATION_SCRIPTS)),
                     KW_EMULATION_SCRIPTS_MAX);
    assert_memory_equal(run(meta, "evalsha 06d9c2cd61dc5a3f0d8ca9f2b8e1e5d8f0a5a8b3 0"), "-NOSCRIPT ", 10);
    kw_meta_state_free(meta);
}

/* ---- determinism ---- */

static void serialize(struct kw_meta_state *meta, struct kw_str *out) {
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    kw_str_clear(out);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
}

static const char *random_command(void) {
    static const char *const commands[] = {
        "set k%d %d nx px %d",
        "set k%d %d xx px %d",
        "del k%d",
        "pexpire k%d %d",
        "hincrby h%d %d 1",
        "hincrby h%d %d -1",
        "zadd z%d %d %d",
        "zrem z%d %d",
        "incr c%d",
        "zremrangebyscore z%d -inf %d",
        "get k%d",
        "pexpire z%d %d",
        "pexpire h%d %d",
        "exists k%d",
        "zadd k%d 1 %d",
    };
    static char command[96];
    /* NOLINTNEXTLINE(clang-diagnostic-format-nonliteral) */
    snprintf(command, sizeof(command), commands[(size_t)rand() % KW_ARRAY_LEN(commands)], rand() % 20, 1 + rand() % 9,
             1 + rand() % 500);
    return command;
}

/* One member repeatedly loads the other's snapshots. Their states must stay identical. */
static void test_members_converge(void **state KW_UNUSED) {
    struct kw_meta_state *one = new_state("k h z c"), *other = new_state("k h z c");
    struct kw_str image = {0}, again = {0};
    char why[128];
    srand(7);
    for (unsigned i = 0; i < 3000; i++) {
        now_ms += (uint64_t)(rand() % 20);
        parse_command(random_command());
        execute(one, i + 1);
        execute(other, i + 1);
        if (i % 100 != 0) continue;
        serialize(one, &image);
        serialize(other, &again);
        assert_int_equal(image.len, again.len);
        assert_memory_equal(image.data, again.data, image.len);
        assert_int_equal(kw_meta_machine_load(other, image.data, image.len, why, sizeof(why)), 0);
    }
    kw_str_deinit(&image);
    kw_str_deinit(&again);
    kw_meta_state_free(one);
    kw_meta_state_free(other);
}

static void test_damaged_undo_log_is_rejected(void **state KW_UNUSED) {
    /* The value's length, the key's length, the database, the value's type and the entry's length. */
    static const size_t offsets[] = {0, 3, 12, 13, 14, 16, 26, 29};
    struct kw_meta_state *meta = new_state("k"), *other = kw_meta_state_new();
    struct kw_pages_table *replies = (struct kw_pages_table *)kw_meta_state_table(meta, KW_META_EMULATION_REPLIES);
    struct kw_pages_table_item item;
    unsigned char key[8], value[128];
    struct kw_str image = {0};
    char why[128];
    run(meta, "set k a px 10");
    now_ms += 20;
    parse_command("set k b nx px 10");
    kw_put64(key, submit(meta, ++last_id).version);
    assert_true(kw_pages_table_get(replies, key, sizeof(key), &item));
    memcpy(value, item.value, item.value_len);
    unsigned char *undo = value + item.value_len - (30 + 20); /* the entries of the expiry and the write */
    for (size_t i = 0; i < 2 * KW_ARRAY_LEN(offsets); i++) {
        undo[offsets[i / 2]] ^= 0x20; /* the second time repairs it */
        kw_pages_table_put(replies, key, sizeof(key), value, item.value_len, item.version);
        serialize(meta, &image);
        assert_int_equal(kw_meta_machine_load(other, image.data, image.len, why, sizeof(why)) == 0, i % 2);
    }
    kw_str_deinit(&image);
    kw_meta_state_free(meta);
    kw_meta_state_free(other);
}

static int deinit(void **state KW_UNUSED) {
    kw_str_deinit(&reply);
    return 0;
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_prefix_matches_wrapped_names),
        cmocka_unit_test(test_rejects_keys_outside_prefix),
        cmocka_unit_test(test_lease_expires_by_replicated_clock),
        cmocka_unit_test(test_expired_keys_are_removed),
        cmocka_unit_test(test_undelivered_grant_is_rolled_back),
        cmocka_unit_test(test_observed_grant_is_permanent),
        cmocka_unit_test(test_multi_key_rollback_is_atomic),
        cmocka_unit_test(test_rollback_undoes_one_reentrant_acquire),
        cmocka_unit_test(test_retry_returns_cached_reply),
        cmocka_unit_test(test_failed_script_keeps_its_writes),
        cmocka_unit_test(test_rejected_script_writes_nothing),
        cmocka_unit_test(test_sandbox_hides_unsafe_functions),
        cmocka_unit_test(test_unused_scripts_are_evicted),
        cmocka_unit_test(test_members_converge),
        cmocka_unit_test(test_damaged_undo_log_is_rejected),
    };
    return cmocka_run_group_tests(tests, NULL, deinit);
}
