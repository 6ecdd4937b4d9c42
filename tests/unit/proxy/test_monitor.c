/*
 * MONITOR line formatting: quoting, redaction, incomplete arguments and hidden commands. The timestamp and address
 * prefix is checked only for its format.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "proxy/commands/monitor.h"
#include "proxy/core/alert.h"
#include "proxy/core/worker.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"

enum { ARGS_MAX = 16 };

static struct kw_worker *worker;
static struct kw_session *session;
static struct kw_alert alert;

static int set_up(void **state KW_UNUSED) {
    worker = kw_calloc(1, sizeof(*worker));
    worker->pool = kw_pool_new();
    worker->alert = &alert;
    atomic_store(&alert.flags, KW_ALERT_MONITOR);
    session = kw_calloc(1, sizeof(*session));
    session->worker = worker;
    session->stream.tcp.type = UV_TCP;
    session->stream.tcp.io_watcher.fd = -1; /* not connected: the address is "?:0" */
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    kw_pool_free(worker->pool);
    kw_free(session);
    kw_free(worker);
    return 0;
}

/* Formats a line, validates its prefix and appends the rest to `out`. Appends nothing for a hidden command. */
static void print(const char *name, const struct kw_arg *argv, const struct kw_request_parser *parse,
                  const struct kw_big *bigs, struct kw_str *out) {
    struct kw_str line = {0};
    const struct kw_command *cmd = kw_command_by_full_name(name, strlen(name));
    assert_non_null(cmd);
    kw_monitor_format_line(session, cmd, argv, parse, bigs, &line);
    if (line.len) {
        unsigned long long seconds;
        unsigned micros;
        int head = 0;
        assert_int_equal(sscanf(line.data, "+%llu.%6u [0 ?:0]%n", &seconds, &micros, &head), 2);
        assert_true(head > 0 && seconds > 1600000000ULL);
        kw_str_append(out, line.data + head, line.len - (size_t)head);
    }
    kw_str_deinit(&line);
}

static void assert_printed(const char *name, const struct kw_arg *argv, uint32_t argc, const char *want) {
    struct kw_request_arg args[ARGS_MAX] = {0};
    struct kw_request_parser parse = {.args = args, .argc = argc, .argc_seen = argc};
    struct kw_str got = {0};
    print(name, argv, &parse, NULL, &got);
    assert_string_equal(got.data ? got.data : "", want);
    kw_str_deinit(&got);
}

/* Like assert_printed(), for a NULL-terminated array of C strings. */
static void assert_line(const char *name, const char *const *strings, const char *want) {
    struct kw_arg argv[ARGS_MAX];
    uint32_t argc = 0;
    for (; strings[argc]; argc++) argv[argc] = (struct kw_arg){strings[argc], strlen(strings[argc])};
    assert_printed(name, argv, argc, want);
}

#define ARGV(...) ((const char *const[]){__VA_ARGS__, NULL})

static void test_quotes_arguments(void **state KW_UNUSED) {
    assert_line("get", ARGV("GET", "key"), " \"GET\" \"key\"\r\n");
    assert_line("set", ARGV("set", "", "a b"), " \"set\" \"\" \"a b\"\r\n");
}

/* Uses Redis's escapes, and \xHH for other unprintable bytes, so that the output is always one line. */
static void test_escapes_bytes(void **state KW_UNUSED) {
    struct kw_arg argv[] = {{"GET", 3}, {"\\\"\n\r\t\a\b\0\x1b\x7f\xff~ ", 13}};
    assert_printed("get", argv, 2, " \"GET\" \"\\\\\\\"\\n\\r\\t\\a\\b\\x00\\x1b\\x7f\\xff~ \"\r\n");
    for (int c = 0; c < 256; c++) {
        char byte = (char)c;
        struct kw_arg one[] = {{&byte, 1}};
        struct kw_request_arg args[1] = {0};
        struct kw_request_parser parse = {.args = args, .argc = 1, .argc_seen = 1};
        struct kw_str got = {0};
        print("get", one, &parse, NULL, &got);
        for (size_t i = 0; i < got.len - 2; i++) assert_in_range(got.data[i], ' ', '~');
        assert_string_equal(got.data + got.len - 3, "\"\r\n");
        kw_str_deinit(&got);
    }
}

static void test_redacts_secrets(void **state KW_UNUSED) {
#define REDACTED " \"(redacted)\""
    assert_line("auth", ARGV("AUTH", "pw"), " \"AUTH\"" REDACTED "\r\n");
    assert_line("auth", ARGV("AUTH", "user", "pw"), " \"AUTH\"" REDACTED REDACTED "\r\n");
    assert_line("hello", ARGV("HELLO", "3", "auth", "user", "pw", "SETNAME", "me"),
                " \"HELLO\" \"3\" \"auth\"" REDACTED REDACTED " \"SETNAME\" \"me\"\r\n");
    assert_line("hello", ARGV("HELLO", "3"), " \"HELLO\" \"3\"\r\n");
    assert_line("migrate", ARGV("MIGRATE", "h", "1", "k", "0", "9", "AUTH", "pw", "KEYS", "k"),
                " \"MIGRATE\" \"h\" \"1\" \"k\" \"0\" \"9\" \"AUTH\"" REDACTED " \"KEYS\" \"k\"\r\n");
    assert_line("migrate", ARGV("MIGRATE", "h", "1", "k", "0", "9", "AUTH2", "user", "pw", "KEYS", "k"),
                " \"MIGRATE\" \"h\" \"1\" \"k\" \"0\" \"9\" \"AUTH2\"" REDACTED REDACTED " \"KEYS\" \"k\"\r\n");
    assert_line("get", ARGV("GET", "auth", "pw"), " \"GET\" \"auth\" \"pw\"\r\n");
#undef REDACTED
}

static void test_hidden_commands(void **state KW_UNUSED) {
    assert_line("config|set", ARGV("CONFIG", "SET", "requirepass", "pw"), ""); /* admin commands are hidden */
    atomic_store(&alert.flags, KW_ALERT_PAUSE);
    assert_line("get", ARGV("GET", "key"), ""); /* no monitors */
}

/* Covers a value stored in separate chunks, and a streamed one of which only the size is known. */
static void test_large_values(void **state KW_UNUSED) {
    struct kw_arg argv[] = {{"SET", 3}, {"key", 3}, {NULL, 5}};
    struct kw_request_arg args[3] = {{.len = 3}, {.len = 3}, {.len = 5, .big = true}};
    struct kw_request_parser parse = {.args = args, .argc = 5, .argc_seen = 3};
    struct kw_big big = {0};
    struct kw_str got = {0};
    assert_non_null(kw_outq_copy_try(&big.data, worker->pool, "ab\"", 3, 64));
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, 2);
    assert_non_null(chunk);
    memcpy(chunk->data, "cd", chunk->len = 2);
    assert_int_equal(kw_outq_ref_try(&big.data, worker->pool, chunk, 0, 2), 0);
    kw_chunk_unref(chunk);
    print("set", argv, &parse, &big, &got);
    assert_string_equal(got.data, " \"SET\" \"key\" \"ab\\\"cd\" \"... (2 more arguments)\"\r\n");
    kw_str_clear(&got);
    print("set", argv, &parse, NULL, &got);
    assert_string_equal(got.data, " \"SET\" \"key\" \"... (5 more bytes)\" \"... (2 more arguments)\"\r\n");
    kw_str_deinit(&got);
    kw_outq_clear(&big.data, worker->pool);
}

/* Large passwords are redacted too. */
static void test_redacts_large_secret(void **state KW_UNUSED) {
    struct kw_arg argv[] = {{"AUTH", 4}, {NULL, 70000}};
    struct kw_request_arg args[2] = {{.len = 4}, {.len = 70000, .big = true}};
    struct kw_request_parser parse = {.args = args, .argc = 2, .argc_seen = 2};
    struct kw_str got = {0};
    print("auth", argv, &parse, NULL, &got);
    assert_string_equal(got.data, " \"AUTH\" \"(redacted)\"\r\n");
    kw_str_deinit(&got);
}

static void test_monitor_cannot_access_keys(void **state KW_UNUSED) {
    static const struct {
        const char *name;
        bool rejected;
    } rows[] = {{"get", true}, {"set", true}, {"publish", true}, {"ping", false}, {"info", false}, {"quit", false}};
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        const struct kw_command *cmd = kw_command_by_full_name(rows[i].name, strlen(rows[i].name));
        session->monitor = false;
        assert_false(kw_monitor_rejects(session, cmd));
        session->monitor = true;
        assert_int_equal(kw_monitor_rejects(session, cmd), rows[i].rejected);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_quotes_arguments),
        TEST(test_escapes_bytes),
        TEST(test_redacts_secrets),
        TEST(test_hidden_commands),
        TEST(test_large_values),
        TEST(test_redacts_large_secret),
        TEST(test_monitor_cannot_access_keys),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
