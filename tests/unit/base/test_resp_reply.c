/* The reply scanner: every RESP2 and RESP3 type, complete and split at every byte; invalid input; and overflow. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/resp/header.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"

#define BYTES(text) text, sizeof(text) - 1

struct reply {
    const char *bytes;
    size_t len;
};

static const struct reply good[] = {
    {BYTES("+OK\r\n")},
    {BYTES("+\r\n")},
    {BYTES("-ERR no such thing\r\n")},
    {BYTES(":0\r\n")},
    {BYTES(":-9223372036854775808\r\n")},
    {BYTES("$5\r\nhello\r\n")},
    {BYTES("$0\r\n\r\n")},
    {BYTES("$-1\r\n")},
    {BYTES("$12\r\n+OK\r\n$-1\r\n\r\n\r\n")},
    {BYTES("$3\r\n\0\n\r\r\n")},
    {BYTES("$007\r\n1234567\r\n")},
    {BYTES("*0\r\n")},
    {BYTES("*-1\r\n")},
    {BYTES("*1\r\n*-1\r\n")},
    {BYTES("*3\r\n:1\r\n$-1\r\n+x\r\n")},
    {BYTES("*2\r\n*2\r\n:1\r\n*0\r\n*3\r\n$1\r\na\r\n$-1\r\n-ERR x\r\n")},
    {BYTES("*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n$0\r\n\r\n")},
    {BYTES("*2\r\n*1\r\n*0\r\n*0\r\n")},
    /* RESP3 */
    {BYTES("_\r\n")},
    {BYTES("#t\r\n")},
    {BYTES("#f\r\n")},
    {BYTES(",1.23\r\n")},
    {BYTES(",-inf\r\n")},
    {BYTES("(3492890328409238509324850943850943825024385\r\n")},
    {BYTES("=15\r\ntxt:Some string\r\n")},
    {BYTES("!21\r\nSYNTAX invalid syntax\r\n")},
    {BYTES("%0\r\n")},
    {BYTES("%2\r\n+a\r\n:1\r\n$1\r\nb\r\n*2\r\n#t\r\n_\r\n")},
    {BYTES("%1\r\n%1\r\n+k\r\n~1\r\n:1\r\n%0\r\n")},
    {BYTES("~0\r\n")},
    {BYTES("~3\r\n+x\r\n,1\r\n~2\r\n:1\r\n:2\r\n")},
    {BYTES(">3\r\n+message\r\n$2\r\nch\r\n$0\r\n\r\n")},
    /* An attribute belongs to what follows it. */
    {BYTES("|1\r\n+ttl\r\n:3600\r\n$5\r\nhello\r\n")},
    {BYTES("|0\r\n+OK\r\n")},
    {BYTES("|1\r\n|1\r\n+a\r\n+b\r\n+k\r\n:1\r\n*1\r\n|1\r\n+x\r\n*0\r\n:1\r\n")},
    {BYTES("*2\r\n|1\r\n+ttl\r\n:3600\r\n:1\r\n:2\r\n")},
};

static const struct reply bad[] = {
    {BYTES("\r\n")},
    {BYTES("OK\r\n")},
    {BYTES("HTTP/1.1 400 Bad Request\r\n")},
    {BYTES("\0")},
    {BYTES("*1\r\nx")},
    {BYTES("*2\r\n:1\r\n\r\n")},
    {BYTES("$\r\n")},
    {BYTES("$-\r\n")},
    {BYTES("$--1\r\n")},
    {BYTES("$+1\r\n")},
    {BYTES("$1-\r\n")},
    {BYTES("$1 \r\n")},
    {BYTES("$ 1\r\n")},
    {BYTES("$a\r\n")},
    {BYTES("$?\r\n")}, /* streamed strings: no server sends them */
    {BYTES("*\r\n")},
    {BYTES("*1\n")},
    {BYTES("*1\rx")},
    {BYTES("$5\r\nhello\r\nx")},
    /* Lengths that would overflow. */
    {BYTES("$99999999999999999999\r\n")},
    {BYTES("$18446744073709551615\r\n")},
    {BYTES("$9223372036854775807\r\n")},
    {BYTES("*9223372036854775807\r\n")},
    {BYTES("%9223372036854775807\r\n")},
    {BYTES("|9223372036854775807\r\n")},
    {BYTES("*18446744073709551616\r\n")},
};

/* Scans an exact-size copy, so that sanitizers catch overreads. */
static enum kw_reply_result scan_exact(struct kw_reply_scanner *scan, const char *bytes, size_t len, size_t *used) {
    char *exact = malloc(len + (len == 0));
    assert_non_null(exact);
    if (len) memcpy(exact, bytes, len);
    enum kw_reply_result result = kw_reply_scanner_feed(scan, exact, len, used);
    free(exact);
    return result;
}

static void assert_done(struct kw_reply_scanner *scan, const struct reply *reply, size_t from) {
    size_t used = 0;
    assert_int_equal(scan_exact(scan, reply->bytes + from, reply->len - from, &used), KW_REPLY_DONE);
    assert_int_equal(used, reply->len - from);
    assert_int_equal(scan->first, reply->bytes[0]);
    assert_true(scan->state == 0 && scan->pending == 0);
}

static void assert_more(struct kw_reply_scanner *scan, const char *bytes, size_t len) {
    size_t used = SIZE_MAX;
    assert_int_equal(scan_exact(scan, bytes, len, &used), KW_REPLY_MORE);
    assert_int_equal(used, len);
}

static void test_finds_end_of_every_type(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(good); i++) {
        struct kw_reply_scanner scan = {0};
        assert_true(scan.state == 0 && scan.pending == 0);
        assert_done(&scan, &good[i], 0);
    }
}

static void test_split_input_gives_same_result(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(good); i++) {
        for (size_t cut = 0; cut < good[i].len; cut++) {
            struct kw_reply_scanner scan = {0};
            assert_more(&scan, good[i].bytes, cut);
            assert_int_equal(scan.state == 0 && scan.pending == 0, cut == 0);
            assert_done(&scan, &good[i], cut);
        }
        struct kw_reply_scanner scan = {0};
        for (size_t at = 0; at + 1 < good[i].len; at++) assert_more(&scan, good[i].bytes + at, 1);
        assert_done(&scan, &good[i], good[i].len - 1);
    }
}

static void test_scans_pipelined_replies(void **state KW_UNUSED) {
    struct kw_str stream = {0};
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(good); i++) kw_str_append(&stream, good[i].bytes, good[i].len);
    }
    struct kw_reply_scanner scan = {0};
    size_t at = 0;
    for (size_t i = 0; i < 2 * KW_ARRAY_LEN(good); i++) {
        const struct reply *reply = &good[i % KW_ARRAY_LEN(good)];
        size_t used = 0;
        assert_int_equal(kw_reply_scanner_feed(&scan, stream.data + at, stream.len - at, &used), KW_REPLY_DONE);
        assert_int_equal(used, reply->len);
        assert_int_equal(scan.first, reply->bytes[0]);
        at += used;
    }
    assert_int_equal(at, stream.len);
    kw_str_deinit(&stream);
}

/* Feeds the bytes one at a time. Returns the index of the rejected byte, or the length if none is. */
static size_t rejected_at(const struct reply *reply) {
    struct kw_reply_scanner scan = {0};
    for (size_t at = 0; at < reply->len; at++) {
        size_t used;
        if (scan_exact(&scan, reply->bytes + at, 1, &used) == KW_REPLY_ERROR) return at;
    }
    return reply->len;
}

static void test_rejects_invalid_resp(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(bad); i++) {
        size_t rejected = rejected_at(&bad[i]);
        assert_true(rejected < bad[i].len);
        for (size_t cut = 0; cut <= rejected; cut++) {
            struct kw_reply_scanner scan = {0};
            size_t used = 0;
            enum kw_reply_result first = scan_exact(&scan, bad[i].bytes, cut, &used);
            if (first == KW_REPLY_DONE) { /* the error follows a valid reply */
                assert_true(scan.state == 0 && scan.pending == 0);
                assert_int_equal(scan_exact(&scan, bad[i].bytes + used, bad[i].len - used, &used), KW_REPLY_ERROR);
                continue;
            }
            assert_int_equal(first, KW_REPLY_MORE);
            size_t done = 0;
            enum kw_reply_result rest = scan_exact(&scan, bad[i].bytes + cut, bad[i].len - cut, &done);
            if (rest == KW_REPLY_DONE) {
                rest = scan_exact(&scan, bad[i].bytes + cut + done, bad[i].len - cut - done, &done);
            }
            assert_int_equal(rest, KW_REPLY_ERROR);
        }
    }
}

static void test_rejects_huge_counts_before_overflow(void **state KW_UNUSED) {
    struct kw_reply_scanner scan = {0};
    static const char header[] = "%4294967295\r\n";
    uint64_t before = 0;
    for (int depth = 0;; depth++) {
        size_t used;
        enum kw_reply_result result = kw_reply_scanner_feed(&scan, header, sizeof(header) - 1, &used);
        if (result == KW_REPLY_ERROR) {
            assert_true(depth > 1);
            return;
        }
        assert_int_equal(result, KW_REPLY_MORE);
        assert_true(scan.pending > before);
        before = scan.pending;
        assert_true(depth < 1000);
    }
}

static void test_handles_bulk_over_4_gib(void **state KW_UNUSED) {
    struct kw_reply_scanner scan = {0};
    assert_more(&scan, BYTES("$5000000000\r\n"));
    assert_true(scan.skip == 5000000002ULL);
    scan.skip = 3; /* only the last byte and CRLF remain */
    const struct reply rest = {BYTES("x\r\n")};
    size_t used = 0;
    assert_int_equal(scan_exact(&scan, rest.bytes, rest.len, &used), KW_REPLY_DONE);
    assert_int_equal(used, 3);
}

static void test_handles_deep_nesting(void **state KW_UNUSED) {
    enum { DEPTH = 100000 };
    struct kw_str nested = {0};
    for (int i = 0; i < DEPTH; i++) kw_str_append_text(&nested, i % 2 ? "*1\r\n" : "*2\r\n");
    for (int i = 0; i < DEPTH / 2 + 1; i++) kw_str_append_text(&nested, ":1\r\n");
    struct kw_reply_scanner scan = {0};
    size_t used = 0;
    assert_int_equal(kw_reply_scanner_feed(&scan, nested.data, nested.len, &used), KW_REPLY_DONE);
    assert_int_equal(used, nested.len);
    kw_str_deinit(&nested);
}

/* EXEC's reply to a bundle of commands; see proxy/request/send/bundle.c. */
static void test_unwrapped_array_ends_after_header(void **state KW_UNUSED) {
    static const char text[] = "*12\r\n*1\r\n:1\r\n";
    static const char error[] = "-EXECABORT x\r\n:1\r\n";
    for (size_t cut = 0; cut <= 5; cut++) { /* the header arrives in two pieces */
        struct kw_reply_scanner scan = {0};
        size_t used = 0, more = 0;
        kw_reply_scanner_unwrap(&scan);
        assert_true(scan.pending == 0);
        if (cut > 0 && cut < 5) assert_int_equal(kw_reply_scanner_feed(&scan, text, cut, &used), KW_REPLY_MORE);
        assert_int_equal(kw_reply_scanner_feed(&scan, text + used, sizeof(text) - 1 - used, &more), KW_REPLY_DONE);
        assert_int_equal(used + more, 5);
        assert_int_equal(scan.first, '*');
        assert_int_equal(kw_reply_scanner_feed(&scan, text + 5, sizeof(text) - 6, &used), KW_REPLY_DONE);
        assert_int_equal(used, 8);
    }
    struct kw_reply_scanner scan = {0};
    size_t used = 0;
    kw_reply_scanner_unwrap(&scan);
    assert_int_equal(kw_reply_scanner_feed(&scan, error, sizeof(error) - 1, &used), KW_REPLY_DONE);
    assert_int_equal(used, 14);
    assert_int_equal(scan.first, '-');
}

/* Changes each byte of some headers to every value, and cuts them at every length. */
static void test_header_accepts_only_canonical_lines(void **state KW_UNUSED) {
    static const char *const lines[] = {"$0\r\n", "$9\r\n", "$10\r\n", "$123\r\n", "$999999999\r\n", "$1000000000\r\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) {
        size_t size = strlen(lines[i]);
        for (size_t change = 0; change < size * 256; change++) {
            char line[16] = {0}, canonical[32];
            memcpy(line, lines[i], size);
            line[change / 256] = (char)(change % 256);
            size_t expected = kw_arg_digits(line + 1, line + size), number = 0;
            size_t expected_len = (size_t)snprintf(canonical, sizeof(canonical), "$%zu\r\n", expected);
            for (size_t len = 0; len <= size; len++) {
                const char *at = line;
                bool valid = expected < 1000000000 && expected_len <= len && memcmp(line, canonical, expected_len) == 0;
                assert_int_equal(kw_resp_take_header(&at, line + len, '$', &number), valid);
                assert_ptr_equal(at, valid ? line + expected_len : line);
                if (valid) assert_int_equal(number, expected);
            }
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_finds_end_of_every_type),
        cmocka_unit_test(test_split_input_gives_same_result),
        cmocka_unit_test(test_scans_pipelined_replies),
        cmocka_unit_test(test_rejects_invalid_resp),
        cmocka_unit_test(test_rejects_huge_counts_before_overflow),
        cmocka_unit_test(test_handles_bulk_over_4_gib),
        cmocka_unit_test(test_handles_deep_nesting),
        cmocka_unit_test(test_header_accepts_only_canonical_lines),
        cmocka_unit_test(test_unwrapped_array_ends_after_header),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
