/*
 * A resent blocking command carries only its remaining timeout. Covers the timeout argument of each command, infinite
 * timeouts, frames that stay unchanged, and deadlines. Uses a stub worker with a fake clock and no event loop.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/order/deadline.h"
#include "proxy/request/blocking/blocking.h"

enum { PARSED_US = 10 * 1000 * 1000 };

static struct kw_worker *worker;
static struct kw_request *current; /* the test's request, until it is released */

static int set_up(void **state KW_UNUSED) {
    worker = kw_calloc(1, sizeof(*worker));
    worker->pool = kw_pool_new();
    worker->clock.now_valid = true;
    return 0;
}

static void release(void) {
    kw_request_free(worker, current);
    current = NULL;
}

static int tear_down(void **state KW_UNUSED) {
    if (current) release();
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
    kw_free(worker);
    return 0;
}

/* Encodes the space-separated arguments of `line` as a RESP frame. */
static void frame_of(struct kw_str *frame, const char *line) {
    size_t argc = 1;
    for (const char *at = line; *at; at++) argc += *at == ' ';
    kw_str_resp_array(frame, argc);
    for (const char *at = line; argc-- > 0;) {
        size_t len = strcspn(at, " ");
        kw_str_resp_bulk(frame, at, len);
        at += len + (at[len] == ' ');
    }
}

static struct kw_request *request_of(const char *line) {
    struct kw_str frame = {0};
    struct kw_request *req = current = kw_request_new(worker);
    frame_of(&frame, line);
    req->plan.cmd = kw_command_lookup(line, strcspn(line, " "));
    assert_non_null(req->plan.cmd);
    req->plan.flags = KW_REQF_UNBOUNDED | KW_REQF_EXCLUSIVE;
    req->start_us = PARSED_US;
    assert_int_equal(kw_request_copy_frame(worker, req, frame.data, frame.len), 0);
    kw_str_deinit(&frame);
    return req;
}

static void assert_frame(const struct kw_request *req, const char *line) {
    struct kw_str want = {0};
    frame_of(&want, line);
    assert_int_equal(req->frame.len, want.len);
    assert_memory_equal(req->frame.chunk->data + req->frame.off, want.data, want.len);
    kw_str_deinit(&want);
}

static struct kw_request *sent_request_of(const char *line) {
    struct kw_request *req = request_of(line);
    worker->clock.now_us = PARSED_US;
    kw_blocking_begin(worker, req);
    assert_frame(req, line); /* the first send is unchanged */
    return req;
}

/* Checks the frame when `line` is resent `passed_us` after it was first sent. */
static void assert_shortened(const char *line, uint64_t passed_us, const char *want) {
    struct kw_request *req = sent_request_of(line);
    worker->clock.now_us = PARSED_US + passed_us;
    kw_blocking_begin(worker, req);
    assert_frame(req, want);
    release();
}

/* One row per blocking command. */
static const struct {
    const char *name, *line, *after, *forever; /* `after`: the frame 1.5 seconds later */
} rows[] = {
    {"blmove", "BLMOVE 7 8 LEFT RIGHT 9", "BLMOVE 7 8 LEFT RIGHT 7.500", "BLMOVE 7 8 LEFT RIGHT 0"},
    {"blmpop", "BLMPOP 9 2 7 8 LEFT COUNT 6", "BLMPOP 7.500 2 7 8 LEFT COUNT 6", "BLMPOP 0 2 7 8 LEFT"},
    {"blpop", "blpop 7 8 9.25", "blpop 7 8 7.750", "BLPOP 7 8 0"},
    {"brpop", "BRPOP 7 9", "BRPOP 7 7.500", "BRPOP 7 0"},
    {"brpoplpush", "BRPOPLPUSH 7 8 9", "BRPOPLPUSH 7 8 7.500", "BRPOPLPUSH 7 8 0"},
    {"bzmpop", "BZMPOP 9 1 7 MIN", "BZMPOP 7.500 1 7 MIN", "BZMPOP 0 1 7 MIN"},
    {"bzpopmax", "BZPOPMAX 7 9", "BZPOPMAX 7 7.500", "BZPOPMAX 7 0.0"},
    {"bzpopmin", "BZPOPMIN 7 9", "BZPOPMIN 7 7.500", "BZPOPMIN 7 0"},
    {"xread", "XREAD COUNT 5 block 9000 STREAMS s 0", "XREAD COUNT 5 block 7500 STREAMS s 0",
     "XREAD BLOCK 0 STREAMS s 0"},
    {"xreadgroup", "XREADGROUP GROUP g c BLOCK 9000 STREAMS s >", "XREADGROUP GROUP g c BLOCK 7500 STREAMS s >",
     "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"},
};

static void test_resend_uses_remaining_timeout(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) assert_shortened(rows[i].line, 1500 * 1000, rows[i].after);
}

static void test_infinite_timeout_is_unchanged(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) assert_shortened(rows[i].forever, 1500 * 1000, rows[i].forever);
}

/* An expired timeout becomes 1 ms, because 0 would block forever. */
static void test_timeout_never_becomes_infinite(void **state KW_UNUSED) {
    assert_shortened("BLPOP k 9", 9 * 1000 * 1000, "BLPOP k 0.001");
    assert_shortened("BLPOP k 9", 3600ULL * 1000 * 1000, "BLPOP k 0.001");
    assert_shortened("BLPOP k 0.0001", 0, "BLPOP k 0.001");
    assert_shortened("XREAD BLOCK 9000 STREAMS s 0", 9 * 1000 * 1000, "XREAD BLOCK 1 STREAMS s 0");
    assert_shortened("XREAD BLOCK 1 STREAMS s 0", 3600ULL * 1000 * 1000, "XREAD BLOCK 1 STREAMS s 0");
}

static void test_every_blocking_command_is_covered(void **state KW_UNUSED) {
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        size_t i = 0;
        /* WAIT also blocks, but it is always broadcast. */
        if (!(cmd->flags & KW_CMD_BLOCKING) || strncmp(cmd->name, "wait", 4) == 0) continue;
        while (i < KW_ARRAY_LEN(rows) && strcmp(rows[i].name, cmd->name) != 0) i++;
        if (i == KW_ARRAY_LEN(rows)) fail_msg("%s has no row", cmd->name);
    }
}

/* A stream, group or consumer may be named like an option. Real options come before STREAMS. */
static void test_names_are_not_mistaken_for_options(void **state KW_UNUSED) {
    static const char *const same[] = {
        "XREAD STREAMS block 9000",
        "XREAD COUNT 3 STREAMS block 9000",
        "XREAD STREAMS a block 9000 0",
        "XREADGROUP GROUP block 9000 STREAMS s >",
        "XREADGROUP GROUP g block STREAMS 9000 >",
        "XREADGROUP GROUP g c NOACK STREAMS block 9000",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(same); i++) assert_shortened(same[i], 1500 * 1000, same[i]);
    assert_shortened("XREADGROUP GROUP block 8000 BLOCK 9000 STREAMS block >", 1500 * 1000,
                     "XREADGROUP GROUP block 8000 BLOCK 7500 STREAMS block >");
    assert_shortened("XREADGROUP GROUP streams group COUNT 2 BLOCK 9000 STREAMS s >", 1500 * 1000,
                     "XREADGROUP GROUP streams group COUNT 2 BLOCK 7500 STREAMS s >");
    assert_shortened("XREADGROUP NOACK BLOCK 9000 GROUP block c STREAMS s >", 1500 * 1000,
                     "XREADGROUP NOACK BLOCK 7500 GROUP block c STREAMS s >");
}

static void test_repeated_resends_subtract_time_once(void **state KW_UNUSED) {
    struct kw_request *req = sent_request_of("BLPOP k 9");
    worker->clock.now_us = PARSED_US + 2000 * 1000;
    kw_blocking_begin(worker, req);
    assert_frame(req, "BLPOP k 7.000");
    worker->clock.now_us += 500 * 1000;
    kw_blocking_begin(worker, req);
    assert_frame(req, "BLPOP k 6.500");
    release();
}

static void test_invalid_timeout_is_unchanged(void **state KW_UNUSED) {
    static const char *const same[] = {"BLPOP k nine", "BLPOP k -9",
                                       "XREAD BLOCK",  "BLPOP k 9999999999999999999999999999999999999999",
                                       "LPOP k 9",     "WAIT 1 9000"};
    for (size_t i = 0; i < KW_ARRAY_LEN(same); i++) assert_shortened(same[i], 1500 * 1000, same[i]);
}

/* A frame with separately stored payloads cannot be rewritten, so it keeps its full timeout. */
static void test_large_frames_are_unchanged(void **state KW_UNUSED) {
    struct kw_request *req = sent_request_of("BLPOP k 9");
    assert_non_null(kw_outq_copy_try(&req->frame.rest, worker->pool, "x", 1, 64));
    worker->clock.now_us = PARSED_US + 1500 * 1000;
    kw_blocking_begin(worker, req);
    assert_frame(req, "BLPOP k 9");
    release();
    req = current = kw_request_new(worker);
    req->plan.cmd = kw_command_lookup("blpop", 5);
    kw_blocking_begin(worker, req); /* no frame is retained */
    assert_null(req->frame.chunk);
    release();
}

/* Whichever allocation fails, the frame is either unchanged or fully rewritten. */
static void test_out_of_memory_keeps_frame(void **state KW_UNUSED) {
    unsigned unchanged = 0;
    for (long nth = 1; nth <= 4; nth++) {
        struct kw_request *req = sent_request_of("BLPOP k 9");
        worker->clock.now_us = PARSED_US + 1500 * 1000;
        kw_chunk_unref(worker->requests.park); /* force the copy to allocate */
        worker->requests.park = NULL;
        size_t old_len = req->frame.len;
        kw_alloc_fail_nth(nth);
        kw_blocking_begin(worker, req);
        kw_alloc_fail_nth(0);
        bool old = req->frame.len == old_len;
        assert_frame(req, old ? "BLPOP k 9" : "BLPOP k 7.500");
        unchanged += old;
        release();
        kw_pool_trim(worker->pool);
    }
    assert_true(unchanged > 0);
    assert_true(unchanged < 4);
}

enum { TIMEOUT_US = 5 * 1000 * 1000 };

static bool is_overdue_after(const struct kw_request *req, uint64_t passed_us) {
    return kw_order_deadline_is_overdue(req, &(struct kw_order_link_times){.is_blocked = true}, PARSED_US + passed_us,
                                        TIMEOUT_US);
}

/* A reply is overdue after the client's timeout plus a grace period. */
static void test_reply_deadline(void **state KW_UNUSED) {
    struct kw_request *req = sent_request_of("BLPOP k 1");
    assert_false(is_overdue_after(req, TIMEOUT_US - 1));
    assert_true(is_overdue_after(req, TIMEOUT_US));
    release();
    req = sent_request_of("BLPOP k 100");
    assert_false(is_overdue_after(req, 100 * 1000 * 1000 + TIMEOUT_US / 2 - 1));
    assert_true(is_overdue_after(req, 100 * 1000 * 1000 + TIMEOUT_US / 2));
    release();
    req = sent_request_of("BLPOP k 0");
    assert_false(is_overdue_after(req, 3600ULL * 1000 * 1000));
    release();
}

/* request-timeout runs only while there is no node. Time spent blocked on a node does not count. */
static void test_blocked_time_does_not_count_toward_timeout(void **state KW_UNUSED) {
    static const struct {
        const char *line;
        uint64_t counted_us;
    } cases[] = {
        {"BLPOP k 0", 1000},
        {"BLPOP k 100", 1000},
        {"BLPOP k 1", 1000 + 60 * 1000 * 1000}, /* a short timeout fits within request-timeout anyway */
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_request *req = sent_request_of(cases[i].line);
        req->attempt.sent_us = PARSED_US + 1000;
        uint64_t now_us = req->attempt.sent_us + 60 * 1000 * 1000;
        kw_blocking_prepare_retry(req, now_us, TIMEOUT_US);
        assert_int_equal(now_us - req->start_us, cases[i].counted_us);
        release();
    }
}

static void test_identifies_blocking_requests(void **state KW_UNUSED) {
    struct kw_request parent = {0};
    struct kw_request *req = request_of("BLPOP k 9");
    assert_true(kw_request_is_blocking(req));
    req->parent = &parent;
    assert_false(kw_request_is_blocking(req));
    req->parent = NULL;
    req->plan.flags &= ~(uint32_t)KW_REQF_UNBOUNDED; /* XREAD without BLOCK */
    assert_false(kw_request_is_blocking(req));
    req->plan.flags |= KW_REQF_UNBOUNDED;
    req->plan.cmd = kw_command_lookup("eval", 4);
    assert_false(kw_request_is_blocking(req));
    req->plan.cmd = NULL;
    assert_false(kw_request_is_blocking(req));
    release();
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_resend_uses_remaining_timeout),
        TEST(test_infinite_timeout_is_unchanged),
        TEST(test_timeout_never_becomes_infinite),
        TEST(test_every_blocking_command_is_covered),
        TEST(test_names_are_not_mistaken_for_options),
        TEST(test_repeated_resends_subtract_time_once),
        TEST(test_invalid_timeout_is_unchanged),
        TEST(test_large_frames_are_unchanged),
        TEST(test_out_of_memory_keeps_frame),
        TEST(test_reply_deadline),
        TEST(test_blocked_time_does_not_count_toward_timeout),
        TEST(test_identifies_blocking_requests),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
