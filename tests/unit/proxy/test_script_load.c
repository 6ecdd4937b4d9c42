/*
 * Preloading scripts with SCRIPT LOAD before EVALSHA. A script is sent once per link, also for transactions, and again
 * after a flush or after the link's digest set overflows. Uses a real script registry, and a stub worker and link.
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
#include "base/dialect.h"
#include "base/digest.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_preload.h"

enum { SET_MAX = 8192, HALF_FULL = SET_MAX / 2 }; /* as in upstream/script_preload.c */

static struct kw_server server;
static struct kw_script_registry *scripts;
static struct kw_worker *worker;
static struct kw_link *upstream;

static int set_up(void **state KW_UNUSED) {
    kw_dialect_select("redis", "7.2.0"); /* it never evicts scripts */
    server.scripts = scripts = kw_script_registry_new();
    worker = kw_calloc(1, sizeof(*worker));
    worker->server = &server;
    worker->pool = kw_pool_new();
    upstream = kw_calloc(1, sizeof(*upstream));
    upstream->worker = worker;
    return 0;
}

/* Discards the queued requests, as if the node had replied to them. */
static void drain(void) {
    kw_outq_clear(&upstream->out, worker->pool);
    while (upstream->head) {
        struct kw_request *req = upstream->head;
        upstream->head = req->attempt.link_next;
        req->attempt.link_next = NULL;
        kw_request_free(worker, req);
    }
    upstream->tail = NULL;
    worker->links.awaited = 0;
}

static int tear_down(void **state KW_UNUSED) {
    drain();
    kw_script_set_deinit(&upstream->scripts.loaded);
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
    kw_free(upstream);
    kw_free(worker);
    kw_script_registry_free(scripts);
    return 0;
}

/* Registers script number `n` and writes its digest. */
static void register_script(unsigned n, char sha1[KW_SHA1_HEX + 1]) {
    char text[64];
    int len = snprintf(text, sizeof(text), "return %u", n);
    kw_script_registry_register(scripts, text, (size_t)len);
    kw_digest_sha1_hex(text, (size_t)len, sha1);
}

static void append_command(struct kw_str *frame, const char *name, const char *sha1) {
    kw_str_resp_array(frame, 4);
    kw_str_resp_text(frame, name);
    kw_str_resp_text(frame, sha1);
    kw_str_resp_text(frame, "1");
    kw_str_resp_text(frame, "key");
}

/* Prepares the link for an EVALSHA of `sha1`. Returns the number of scripts sent. */
static size_t ensure(const char *sha1) {
    struct kw_request req = {.plan.script_sequence = kw_script_registry_sequence(scripts)};
    struct kw_str frame = {0};
    append_command(&frame, "EVALSHA", sha1);
    drain();
    kw_script_preload_ensure(upstream, &req, frame.data, frame.len);
    kw_str_deinit(&frame);
    return worker->links.awaited;
}

static void assert_queued(const char *want) {
    size_t len = strlen(want);
    char *got = calloc(1, upstream->out.bytes + 1);
    assert_non_null(got);
    kw_outq_peek(&upstream->out, got, upstream->out.bytes);
    assert_string_equal(got, want);
    assert_int_equal(upstream->out.bytes, len);
    free(got);
}

#define LOAD(text) "*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n$8\r\n" text "\r\n"

static void test_script_is_sent_once_per_link(void **state KW_UNUSED) {
    char sha1[2][KW_SHA1_HEX + 1];
    for (unsigned n = 0; n < 2; n++) register_script(n, sha1[n]);
    assert_int_equal(ensure(sha1[0]), 1);
    assert_queued(LOAD("return 0"));
    assert_true(upstream->head->plan.flags & KW_REQF_INTERNAL);
    assert_int_equal(ensure(sha1[0]), 0);
    assert_int_equal(ensure(sha1[1]), 1);
    assert_queued(LOAD("return 1"));
    assert_int_equal(ensure(sha1[0]) + ensure(sha1[1]), 0);
    struct kw_script_set before = upstream->scripts.loaded;
    upstream->scripts.loaded = (struct kw_script_set){0}; /* another link */
    assert_int_equal(ensure(sha1[0]), 1);
    kw_script_set_deinit(&before);
}

static void test_a_script_that_may_be_evicted_is_sent_again(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    static struct kw_node node = {.scripts.next_check_us = UINT64_MAX};
    upstream->node = &node;
    kw_dialect_select("redis", "8.0.0");
    worker->clock.now_valid = true; /* stops the clock */
    register_script(1, sha1);
    assert_int_equal(ensure(sha1), 1);
    for (int i = 0; i < 5; i++) {
        worker->links.eval_calls += 200;
        assert_int_equal(ensure(sha1), 0);
    }
    worker->links.eval_calls += 300;
    assert_int_equal(ensure(sha1), 1);
    worker->clock.now_us += 1000000;
    assert_int_equal(ensure(sha1), 1);
    node.scripts.has_room_until_us = worker->clock.now_us + 1500000;
    worker->clock.now_us += 1000000;
    assert_int_equal(ensure(sha1), 0);
    worker->clock.now_us += 1000000;
    assert_int_equal(ensure(sha1), 1);
    kw_dialect_select("valkey", "8.0.0");
    worker->clock.now_us += 1000000;
    assert_int_equal(ensure(sha1), 0);
}

static void test_digests_are_case_insensitive(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1], upper[KW_SHA1_HEX + 1];
    register_script(7, sha1);
    for (int i = 0; i <= KW_SHA1_HEX; i++) {
        upper[i] = (char)(sha1[i] >= 'a' && sha1[i] <= 'f' ? sha1[i] - 'a' + 'A' : sha1[i]);
    }
    assert_int_equal(ensure(upper), 1);
    assert_int_equal(ensure(sha1), 0);
}

/* An unknown script is not marked as loaded, because it may be registered later. */
static void test_unknown_script_is_looked_up_again(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex("return 5", 8, sha1);
    assert_int_equal(ensure(sha1), 0);
    assert_int_equal(upstream->scripts.loaded.count, 0);
    register_script(5, sha1);
    assert_int_equal(ensure(sha1), 1);
}

/* Pipelines are read ahead, but an EVALSHA must not see a script that was registered after it. */
static void test_ignores_scripts_registered_later(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_request before = {.plan.script_sequence = kw_script_registry_sequence(scripts)};
    struct kw_str frame = {0};
    register_script(4, sha1);
    append_command(&frame, "EVALSHA", sha1);
    kw_script_preload_ensure(upstream, &before, frame.data, frame.len);
    assert_int_equal(worker->links.awaited, 0);
    assert_false(kw_script_preload_send(upstream, sha1, KW_SHA1_HEX, before.plan.script_sequence));
    register_script(4, sha1); /* registering it again changes nothing */
    assert_int_equal(ensure(sha1), 1);
    kw_str_deinit(&frame);
}

/* As on a node, invalid EVAL calls do not register their scripts. */
static void test_registers_scripts_in_transaction(void **state KW_UNUSED) {
    static const char frames[] = "*1\r\n$5\r\nMULTI\r\n"
                                 "*3\r\n$4\r\nEVAL\r\n$8\r\nreturn 1\r\n$1\r\n0\r\n"
                                 "*4\r\n$7\r\neval_ro\r\n$8\r\nreturn 2\r\n$1\r\n1\r\n$1\r\nk\r\n"
                                 "*3\r\n$4\r\nEVAL\r\n$8\r\nreturn 3\r\n$1\r\n1\r\n"
                                 "*3\r\n$4\r\nEVAL\r\n$8\r\nreturn 4\r\n$2\r\n-1\r\n"
                                 "*3\r\n$4\r\nECHO\r\n$8\r\nreturn 5\r\n$1\r\n0\r\n"
                                 "*2\r\n$4\r\nEVAL\r\n$8\r\nreturn 6\r\n";
    static const bool kept[] = {false, true, true, false, false, false, false};
    kw_script_calls_register(scripts, frames, sizeof(frames) - 1);
    for (unsigned n = 0; n < KW_ARRAY_LEN(kept); n++) {
        char text[16], sha1[KW_SHA1_HEX + 1];
        kw_digest_sha1_hex(text, (size_t)snprintf(text, sizeof(text), "return %u", n), sha1);
        assert_int_equal(ensure(sha1), kept[n]);
    }
}

static void test_invalid_digest_sends_nothing(void **state KW_UNUSED) {
    static const char *const invalid[] = {"",
                                          "abc",
                                          "zzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzz",
                                          "                                        ",
                                          "-0x000000000000000000000000000000000000f",
                                          "00000000000000000000000000000000000000000"};
    for (size_t i = 0; i < KW_ARRAY_LEN(invalid); i++) assert_int_equal(ensure(invalid[i]), 0);
    assert_int_equal(upstream->scripts.loaded.count, 0);
}

static void test_flush_clears_digest_set(void **state KW_UNUSED) {
    char sha1[2][KW_SHA1_HEX + 1];
    for (unsigned n = 0; n < 2; n++) register_script(n, sha1[n]);
    assert_int_equal(ensure(sha1[0]) + ensure(sha1[1]), 2);
    kw_script_registry_clear(scripts);
    assert_int_equal(ensure(sha1[0]), 0); /* no longer registered */
    assert_int_equal(upstream->scripts.loaded.count, 0);
    register_script(0, sha1[0]);
    assert_int_equal(ensure(sha1[0]), 1);
    assert_int_equal(ensure(sha1[0]), 0);
    assert_int_equal(upstream->scripts.loaded.count, 1);
}

/* The set doubles as it grows. At its maximum size, it is cleared instead. */
static void test_digest_set_is_bounded(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    for (unsigned n = 0; n < HALF_FULL; n++) {
        register_script(n, sha1);
        assert_int_equal(ensure(sha1), 1);
        struct kw_script_set *set = &upstream->scripts.loaded;
        assert_int_equal(set->count, n + 1);
        assert_int_equal(set->cap & (set->cap - 1), 0);
        assert_true(set->count * 2 <= set->cap && set->cap <= SET_MAX);
        if ((n & (n - 1)) != 0) continue;
        for (unsigned k = 0; k <= n; k++) {
            register_script(k, sha1);
            assert_int_equal(ensure(sha1), 0);
        }
    }
    assert_int_equal(upstream->scripts.loaded.cap, SET_MAX);
    register_script(HALF_FULL, sha1);
    assert_int_equal(ensure(sha1), 1); /* one too many */
    assert_int_equal(upstream->scripts.loaded.count, 1);
    assert_true(upstream->scripts.loaded.cap < SET_MAX);
    assert_int_equal(ensure(sha1), 0);
    register_script(3, sha1);
    assert_int_equal(ensure(sha1), 1); /* evicted, so sent again */
    assert_int_equal(ensure(sha1), 0);
}

static void test_loads_every_evalsha_in_transaction(void **state KW_UNUSED) {
    char sha1[3][KW_SHA1_HEX + 1];
    struct kw_str frames = {0};
    struct kw_request req = {.plan.skipped_replies = 6};
    for (unsigned n = 0; n < 3; n++) register_script(n, sha1[n]);
    kw_str_append_text(&frames, "*1\r\n$5\r\nMULTI\r\n");
    append_command(&frames, "evalsha", sha1[1]);
    append_command(&frames, "EVAL", sha1[0]); /* a script body that looks like a digest */
    append_command(&frames, "EVALSHA_RO", sha1[2]);
    append_command(&frames, "EVALSHA", sha1[1]);
    kw_str_append_text(&frames, "*1\r\n$7\r\nEVALSHA\r\n*1\r\n$4\r\nEXEC\r\n");
    kw_script_preload_ensure(upstream, &req, frames.data, frames.len);
    assert_queued(LOAD("return 1") LOAD("return 2"));
    drain();
    /* Repeat with the frames retained in the request. */
    kw_script_set_deinit(&upstream->scripts.loaded);
    assert_int_equal(kw_request_copy_frame(worker, &req, frames.data, frames.len), 0);
    kw_script_preload_ensure(upstream, &req, NULL, 0);
    assert_queued(LOAD("return 1") LOAD("return 2"));
    kw_request_frame_clear(worker, &req.frame);
    kw_str_deinit(&frames);
}

/* A truncated frame must not cause an out-of-bounds read, or a load for an incomplete digest. */
static void test_truncated_frames(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_str frame = {0};
    register_script(1, sha1);
    append_command(&frame, "EVALSHA", sha1);
    size_t digest_end = (size_t)(strstr(frame.data, sha1) - frame.data) + KW_SHA1_HEX;
    for (int transaction = 0; transaction < 2; transaction++) {
        struct kw_request req = {.plan.skipped_replies = transaction ? 2 : 0,
                                 .plan.script_sequence = kw_script_registry_sequence(scripts)};
        for (size_t len = 0; len < frame.len; len++) {
            char *exact = malloc(len + 1);
            assert_non_null(exact);
            memcpy(exact, frame.data, len);
            exact = realloc(exact, len ? len : 1); /* exact size, so that a sanitizer catches overreads */
            drain();
            kw_script_set_deinit(&upstream->scripts.loaded);
            kw_script_preload_ensure(upstream, &req, exact, len);
            assert_int_equal(worker->links.awaited, !transaction && len >= digest_end);
            free(exact);
        }
    }
    kw_str_deinit(&frame);
}

static void test_finds_digest_in_retained_frame(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_str frame = {0};
    struct kw_request req = {.plan.script_sequence = kw_script_registry_sequence(scripts)};
    register_script(1, sha1);
    append_command(&frame, "EVALSHA", sha1);
    assert_null(kw_request_arg(&req, 1).data);
    assert_int_equal(kw_request_copy_frame(worker, &req, frame.data, frame.len), 0);
    assert_true(kw_arg_equals(kw_request_arg(&req, 1), sha1));
    assert_non_null(kw_outq_copy_try(&req.frame.rest, worker->pool, "x", 1, 64));
    assert_true(kw_arg_equals(kw_request_arg(&req, 1), sha1));
    drain();
    req.plan.script_sequence = kw_script_registry_sequence(scripts);
    kw_script_preload_ensure(upstream, &req, NULL, 0);
    assert_int_equal(worker->links.awaited, 1);
    kw_request_frame_clear(worker, &req.frame);
    kw_str_deinit(&frame);
}

static void test_failed_send_is_not_marked_as_loaded(void **state KW_UNUSED) {
    char sha1[KW_SHA1_HEX + 1];
    register_script(1, sha1);
    kw_alloc_fail_nth(1);
    assert_int_equal(ensure(sha1), 0);
    kw_alloc_fail_nth(0);
    assert_int_equal(upstream->scripts.loaded.count, 0);
    assert_int_equal(ensure(sha1), 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_script_is_sent_once_per_link),
        TEST(test_a_script_that_may_be_evicted_is_sent_again),
        TEST(test_digests_are_case_insensitive),
        TEST(test_unknown_script_is_looked_up_again),
        TEST(test_ignores_scripts_registered_later),
        TEST(test_registers_scripts_in_transaction),
        TEST(test_invalid_digest_sends_nothing),
        TEST(test_flush_clears_digest_set),
        TEST(test_digest_set_is_bounded),
        TEST(test_loads_every_evalsha_in_transaction),
        TEST(test_truncated_frames),
        TEST(test_finds_digest_in_retained_frame),
        TEST(test_failed_send_is_not_marked_as_loaded),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
