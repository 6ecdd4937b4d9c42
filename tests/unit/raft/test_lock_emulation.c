/*
 * What lock libraries send, as the state machine carries it out: time, what is refused, what is taken back, the budget
 * of scripts, and that every member comes to the same bytes. That replies are those of Redis is judged by
 * tests/integration/locks/test_lock_emulation.py.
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
#include "raft/state/bytes.h"
#include "raft/state/emulation/emulation.h"
#include "tests/unit/raft/next_record.h"

/* ---- driving a state ---- */

#define START UINT64_C(1700000000000)

static struct kw_recipe_request request;
static uint64_t now_ms, last_id;
static struct kw_str reply;

static struct kw_meta_state *new_state(const char *prefix) {
    struct kw_meta_state *meta = kw_meta_state_new();
    unsigned char value[KW_LEVEL_VALUE];
    struct kw_record record = kw_record_level(value, KW_FORMAT_LEVEL);
    assert_int_equal(next(meta, &record).code, 0);
    record = (struct kw_record){.type = KW_RECORD_PUT,
                                .table = KW_META_CONFIG,
                                .expect = KW_EXPECT_ANY,
                                .key = KW_RECIPE_PREFIX_SETTING,
                                .key_len = strlen(KW_RECIPE_PREFIX_SETTING),
                                .value = prefix,
                                .value_len = strlen(prefix)};
    assert_int_equal(next(meta, &record).code, 0);
    now_ms = START;
    return meta;
}

static void begin(enum kw_recipe_op op) {
    request.op = op;
    request.now_ms = now_ms;
    request.count = 0;
    request.db = 0;
}

static void add_word(const char *word, size_t len) {
    request.words[request.count++] = (struct kw_arg){word, len};
}

static struct kw_meta_result submit(struct kw_meta_state *meta, uint64_t id) {
    struct kw_str value = {0};
    kw_recipe_request_write(&value, &request);
    struct kw_record record = {.type = KW_RECORD_RECIPE, .value = value.data, .value_len = value.len};
    if (id) kw_put64(record.request_id, id);
    assert_int_equal(kw_record_check(&record), 0);
    struct kw_meta_result result = next(meta, &record);
    kw_str_deinit(&value);
    return result;
}

/* Carries out the request; its reply. */
static const char *answer(struct kw_meta_state *meta, uint64_t id) {
    struct kw_recipe_answer told;
    struct kw_meta_result result = submit(meta, id);
    kw_str_clear(&reply);
    if (!kw_recipe_answer(meta, result.version, &told)) return "forgotten";
    kw_str_append(&reply, told.reply.data, told.reply.len);
    return reply.data;
}

/* The words are separated by blanks. */
static void words_of(const char *words) {
    begin(KW_RECIPE_RUN);
    while (*words) {
        size_t len = strcspn(words, " ");
        add_word(words, len);
        words += len + (words[len] == ' ');
    }
}

static const char *ask(struct kw_meta_state *meta, const char *words) {
    words_of(words);
    return answer(meta, ++last_id);
}

static const char *eval(struct kw_meta_state *meta, const char *script, const char *key) {
    begin(KW_RECIPE_RUN);
    add_word("eval", 4);
    add_word(script, strlen(script));
    add_word("1", 1);
    add_word(key, strlen(key));
    return answer(meta, ++last_id);
}

static unsigned take_back(struct kw_meta_state *meta, uint64_t id) {
    begin(KW_RECIPE_TAKE_BACK);
    memset(request.id, 0, sizeof(request.id));
    kw_put64(request.id, id);
    return (unsigned)submit(meta, 0).version;
}

/* Whether the command would change nothing. */
static bool is_idle(struct kw_meta_state *meta, const char *words) {
    struct kw_str out = {0};
    words_of(words);
    uint64_t work;
    bool idle = kw_recipe_look(meta, &request, &out, &work);
    assert_int_equal(idle, out.len > 0);
    kw_str_deinit(&out);
    return idle;
}

static size_t keys_of(const struct kw_meta_state *meta) {
    return kw_ptable_count(kw_meta_state_table(meta, KW_META_RECIPE_KEYS));
}

/* ---- names ---- */

static void libraries_wrap_names(void **state KW_UNUSED) {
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
        if (kw_recipe_name_matches(&prefixes, &name) != rows[i].matches)
            fail_msg("'%s' and '%s'", rows[i].prefixes, rows[i].name);
    }
}

static void other_names_are_refused(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_memory_equal(ask(meta, "set x 1"), "-ERR 'x' is not on the lock prefix 'k'", 38);
    assert_memory_equal(eval(meta, "redis.call('set', KEYS[1], 1) return redis.call('get', 'x')", "k"),
                        "-ERR 'x' is not", 15);
    assert_int_equal(keys_of(meta), 0);
    kw_meta_state_free(meta);
}

/* ---- time ---- */

static void a_lease_ends_by_the_clock_of_the_state(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(ask(meta, "set k ann nx px 1000"), "+OK\r\n");
    assert_true(is_idle(meta, "set k bob nx px 1000"));
    now_ms += 1000;
    assert_string_equal(ask(meta, "set k bob nx px 1000"), "$-1\r\n");
    now_ms -= 700; /* a leader whose clock is behind: time stands */
    assert_string_equal(ask(meta, "pttl k"), ":0\r\n");
    assert_int_equal(kw_recipe_clock(meta), START + 1000);
    now_ms += 701;
    assert_false(is_idle(meta, "get k")); /* it is seen to be over: no later leader may see it again */
    assert_string_equal(ask(meta, "set k bob nx px 1000"), "+OK\r\n");
    kw_meta_state_free(meta);
}

static void what_is_over_leaves(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    char words[64];
    for (unsigned i = 0; i < 1000; i++) {
        snprintf(words, sizeof(words), "set k%u x px %u", i, i % 10 ? 100 : 100000);
        ask(meta, words);
    }
    assert_int_equal(keys_of(meta), 1000);
    assert_true(kw_recipe_needs_time(meta));
    now_ms += 200;
    for (unsigned i = 0; i < 5; i++) {
        begin(KW_RECIPE_TICK);
        submit(meta, 0);
    }
    assert_int_equal(keys_of(meta), 100);
    kw_meta_state_free(meta);
}

/* ---- giving back ---- */

static void a_grant_that_nobody_was_told_of_is_taken_back(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(ask(meta, "set k ann nx"), "+OK\r\n");
    uint64_t taken = last_id;
    assert_int_equal(take_back(meta, taken), 1);
    assert_string_equal(ask(meta, "exists k"), ":0\r\n");
    assert_int_equal(take_back(meta, taken), 0);

    ask(meta, "set k ann nx");
    taken = last_id;
    ask(meta, "pexpire k 5000"); /* somebody knows of it */
    assert_int_equal(take_back(meta, taken), 0);

    ask(meta, "del k");
    assert_int_equal(take_back(meta, last_id), 0); /* what was given back stays so */
    assert_string_equal(ask(meta, "exists k"), ":0\r\n");
    kw_meta_state_free(meta);
}

static void a_grant_that_was_read_is_permanent(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    ask(meta, "set k ann nx");
    uint64_t taken = last_id;
    assert_true(is_idle(meta, "set k bob nx")); /* this reply does not reveal the holder */
    assert_false(is_idle(meta, "get k"));
    assert_string_equal(ask(meta, "get k"), "$3\r\nann\r\n");
    assert_true(is_idle(meta, "get k"));
    assert_int_equal(take_back(meta, taken), 0);
    kw_meta_state_free(meta);
}

static void a_grant_of_several_keys_is_not_rolled_back_in_part(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    eval(meta, "redis.call('set', 'k1', 'ann') redis.call('set', 'k2', 'ann') return 1", "k1");
    uint64_t taken = last_id;
    ask(meta, "pexpire k1 5000");
    assert_int_equal(take_back(meta, taken), 0);
    assert_string_equal(ask(meta, "exists k2"), ":1\r\n");
    kw_meta_state_free(meta);
}

static void a_lock_taken_twice_is_taken_back_once(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    ask(meta, "hincrby k ann 1");
    ask(meta, "hincrby k ann 1");
    assert_int_equal(take_back(meta, last_id), 1);
    assert_string_equal(ask(meta, "hincrby k ann 1"), ":2\r\n");
    kw_meta_state_free(meta);
}

static void a_repeated_request_gets_its_answer_again(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_string_equal(ask(meta, "set k ann nx"), "+OK\r\n");
    words_of("set k ann nx");
    assert_string_equal(answer(meta, last_id), "+OK\r\n");
    assert_string_equal(ask(meta, "set k ann nx"), "$-1\r\n");
    kw_meta_state_free(meta);
}

/* ---- scripts ---- */

static void a_script_that_fails_keeps_what_it_wrote(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    assert_memory_equal(eval(meta, "redis.call('set', KEYS[1], 'x') return redis.call('incr', KEYS[1])", "k"),
                        "-ERR value is not", 17);
    assert_string_equal(ask(meta, "get k"), "$1\r\nx\r\n");
    kw_meta_state_free(meta);
}

/* Scripts that exceed the work limit are in test_lock_emulation_limits.c. */
static void a_refused_script_has_written_nothing(void **state KW_UNUSED) {
    static const char *const scripts[] = {
        "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], 'y') redis.call('xadd', KEYS[1], '*', 'a', 'b')",
        "redis.call('set', KEYS[1], 'y') redis.pcall('lpush', KEYS[1], 'a') return 1",
        "redis.call('set', KEYS[1], 'y') local s = 'x' while true do s = s .. s end",
        "redis.call('set', KEYS[1], 'y') local t = {} t[1] = t return t",
        "redis.call('set', KEYS[1], ('y'):rep(70000))",
    };
    struct kw_meta_state *meta = new_state("k");
    ask(meta, "set k x px 1000");
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        const char *said = eval(meta, scripts[i], "k");
        if (strncmp(said, "-ERR ", 5) != 0) fail_msg("%s: %s", scripts[i], said);
        assert_string_equal(ask(meta, "get k"), "$1\r\nx\r\n");
        assert_string_equal(ask(meta, "pttl k"), ":1000\r\n");
    }
    kw_meta_state_free(meta);
}

static void the_sandbox_has_no_way_out(void **state KW_UNUSED) {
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
        if (!strstr(eval(meta, script, "k"), "nonexistent global variable")) fail_msg("%s is there", names[i]);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        snprintf(script, sizeof(script), "return type(%s)", fields[i]);
        if (strcmp(eval(meta, script, "k"), "$3\r\nnil\r\n") != 0) fail_msg("%s is there", fields[i]);
    }
    assert_string_equal(eval(meta, "return tostring({}) .. tostring(redis.call)", "k"), "$13\r\ntablefunction\r\n");
    assert_memory_equal(eval(meta, "\033Lua", "k"), "-ERR Error compiling", 20);
    kw_meta_state_free(meta);
}

static void texts_that_are_not_used_leave(void **state KW_UNUSED) {
    struct kw_meta_state *meta = new_state("k");
    char script[64];
    for (unsigned i = 0; i < KW_RECIPE_SCRIPTS_MAX + 20; i++) {
        snprintf(script, sizeof(script), "return %u", i);
        eval(meta, script, "k");
    }
    assert_int_equal(kw_ptable_count(kw_meta_state_table(meta, KW_META_RECIPE_SCRIPTS)), KW_RECIPE_SCRIPTS_MAX);
    assert_memory_equal(ask(meta, "evalsha 06d9c2cd61dc5a3f0d8ca9f2b8e1e5d8f0a5a8b3 0"), "-NOSCRIPT ", 10);
    kw_meta_state_free(meta);
}

/* ---- members ---- */

static void image_of(struct kw_meta_state *meta, struct kw_str *out) {
    struct kw_meta_image *image = kw_meta_state_freeze(meta);
    size_t count;
    const struct kw_piece *pieces = kw_meta_image_pieces(image, &count);
    kw_str_clear(out);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_image_free(image);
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
    static char words[96];
    /* NOLINTNEXTLINE(clang-diagnostic-format-nonliteral) */
    snprintf(words, sizeof(words), commands[(size_t)rand() % KW_ARRAY_LEN(commands)], rand() % 20, 1 + rand() % 9,
             1 + rand() % 500);
    return words;
}

/* One member loads snapshots of the other again and again: both come to the same bytes. */
static void members_come_to_the_same(void **state KW_UNUSED) {
    struct kw_meta_state *one = new_state("k h z c"), *other = new_state("k h z c");
    struct kw_str image = {0}, again = {0};
    char why[128];
    srand(7);
    for (unsigned i = 0; i < 3000; i++) {
        now_ms += (uint64_t)(rand() % 20);
        words_of(random_command());
        answer(one, i + 1);
        answer(other, i + 1);
        if (i % 100 != 0) continue;
        image_of(one, &image);
        image_of(other, &again);
        assert_int_equal(image.len, again.len);
        assert_memory_equal(image.data, again.data, image.len);
        assert_int_equal(kw_meta_state_load(other, image.data, image.len, why, sizeof(why)), 0);
    }
    kw_str_deinit(&image);
    kw_str_deinit(&again);
    kw_meta_state_free(one);
    kw_meta_state_free(other);
}

static int deinit(void **state KW_UNUSED) {
    kw_str_deinit(&reply);
    return 0;
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(libraries_wrap_names),
        cmocka_unit_test(other_names_are_refused),
        cmocka_unit_test(a_lease_ends_by_the_clock_of_the_state),
        cmocka_unit_test(what_is_over_leaves),
        cmocka_unit_test(a_grant_that_nobody_was_told_of_is_taken_back),
        cmocka_unit_test(a_grant_that_was_read_is_permanent),
        cmocka_unit_test(a_grant_of_several_keys_is_not_rolled_back_in_part),
        cmocka_unit_test(a_lock_taken_twice_is_taken_back_once),
        cmocka_unit_test(a_repeated_request_gets_its_answer_again),
        cmocka_unit_test(a_script_that_fails_keeps_what_it_wrote),
        cmocka_unit_test(a_refused_script_has_written_nothing),
        cmocka_unit_test(the_sandbox_has_no_way_out),
        cmocka_unit_test(texts_that_are_not_used_leave),
        cmocka_unit_test(members_come_to_the_same),
    };
    return cmocka_run_group_tests(tests, NULL, deinit);
}
