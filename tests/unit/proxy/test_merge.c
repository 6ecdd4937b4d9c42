/*
 * Merging the replies of a fan-out request. Parts complete in any order, the last one triggers the merge, and the test
 * checks the pipeline's output. Uses a stub worker with a real buffer pool and no sockets. Every test also checks for
 * leaked buffers.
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
#include "base/outq.h"
#include "base/str.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/session/session.h"

static const char unexpected[] = "-ERR Unexpected reply from a node\r\n";

enum { KEYS_MAX = 8 };

struct fixture {
    struct kw_worker *worker;
    struct kw_pipeline *pipeline;
    struct kw_request *parent;
};

static void fixture_init(struct fixture *fixture, uint32_t parts, kw_merge_fn merge) {
    static struct kw_limits limits;
    static struct kw_server server = {.limits = &limits};
    fixture->worker = kw_calloc(1, sizeof(*fixture->worker));
    fixture->worker->server = &server;
    fixture->worker->pool = kw_pool_new();
    static struct kw_user user = {.options[KW_USER_ON_OUTAGE] = KW_ON_OUTAGE_REPLY};
    struct kw_session *session = kw_calloc(1, sizeof(*session));
    session->user = &user;
    fixture->pipeline = &session->pipeline;
    fixture->pipeline->worker = fixture->worker;
    fixture->parent = kw_request_new(fixture->worker);
    fixture->parent->group = kw_request_group_new(parts, KEYS_MAX);
    fixture->parent->group->merge = merge;
    kw_request_enqueue(fixture->pipeline, fixture->parent);
    for (uint32_t i = 0; i < parts; i++) {
        struct kw_request *part = kw_request_new(fixture->worker);
        part->pipeline = fixture->pipeline;
        part->parent = fixture->parent;
        part->internal.number = i;
        fixture->parent->group->parts[i] = part;
    }
}

static void set_key_parts(struct fixture *fixture, const uint32_t *key_part, uint32_t count) {
    struct kw_request_group *group = fixture->parent->group;
    group->key_count = count;
    assert_true(count <= KEYS_MAX);
    memcpy(group->key_part, key_part, count * sizeof(*key_part));
}

static void complete_part_bytes(struct fixture *fixture, uint32_t part, const char *reply, size_t len) {
    struct kw_request *req = fixture->parent->group->parts[part];
    kw_request_reply_text(fixture->worker, req, reply, len);
    kw_reply_queue_complete(fixture->worker, req);
}

static void complete_part(struct fixture *fixture, uint32_t part, const char *reply) {
    complete_part_bytes(fixture, part, reply, strlen(reply));
}

/* Checks the client's entire output, then frees the fixture. */
static void expect_output(struct fixture *fixture, const char *want, size_t len) {
    struct kw_worker *worker = fixture->worker;
    struct kw_pipeline *pipeline = fixture->pipeline;
    assert_null(pipeline->queue_head);
    assert_int_equal(pipeline->held_bytes, 0);
    assert_int_equal(pipeline->inflight, 0);
    assert_int_equal(pipeline->out.bytes, len);
    char *got = malloc(len + 1);
    assert_non_null(got);
    assert_int_equal(kw_outq_peek(&pipeline->out, got, len), len);
    assert_memory_equal(got, want, len);
    free(got);
    kw_outq_clear(&pipeline->out, worker->pool);
    kw_str_deinit(&worker->scratch);
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
    kw_free(kw_session_of(pipeline));
    kw_free(worker);
}

static void expect_text(struct fixture *fixture, const char *want) {
    expect_output(fixture, want, strlen(want));
}

static kw_merge_fn merge_for(const char *name, enum kw_serve serve) {
    const struct kw_command *cmd = kw_command_by_full_name(name, strlen(name));
    assert_non_null(cmd);
    return kw_fan_out_merge_for(cmd, serve);
}

static kw_merge_fn get_merge(void) {
    return merge_for("mget", KW_SERVE_SPLIT_GET);
}

/* ---- Values ---- */

static void test_values_are_in_key_order(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, get_merge());
    set_key_parts(&fixture, (const uint32_t[]){1, 0, 1, 2, 0, 1}, 6);
    complete_part(&fixture, 2, "*1\r\n$1\r\nf\r\n");
    complete_part(&fixture, 1, "*3\r\n$1\r\na\r\n$-1\r\n$0\r\n\r\n");
    assert_int_equal(fixture.pipeline->out.bytes, 0); /* no output until the last part */
    complete_part(&fixture, 0, "*2\r\n$3\r\nb\r\n\r\n_\r\n");
    expect_text(&fixture, "*6\r\n$1\r\na\r\n$3\r\nb\r\n\r\n$-1\r\n$1\r\nf\r\n_\r\n$0\r\n\r\n");
}

/* Completes a part as a backend connection would, with references to chunks of size `piece`. */
static void complete_part_chunked(struct fixture *fixture, uint32_t part, const struct kw_str *reply, size_t piece) {
    struct kw_request *req = fixture->parent->group->parts[part];
    struct kw_pool *pool = fixture->worker->pool;
    for (size_t at = 0; at < reply->len; at += piece) {
        size_t len = reply->len - at < piece ? reply->len - at : piece;
        struct kw_chunk *chunk = kw_chunk_new_try(pool, len);
        assert_non_null(chunk);
        memcpy(chunk->data, reply->data + at, len);
        chunk->len = len;
        assert_int_equal(kw_outq_ref_try(&req->reply, pool, chunk, 0, len), 0);
        kw_chunk_unref(chunk);
    }
    req->reply_type = reply->data[0];
    fixture->pipeline->held_bytes += reply->len;
    kw_reply_queue_complete(fixture->worker, req);
}

static void append_value(struct kw_str *text, size_t len, char fill) {
    char *value = malloc(len + 1);
    assert_non_null(value);
    memset(value, fill, len);
    kw_str_resp_bulk(text, value, len);
    free(value);
}

static void test_large_values_keep_their_order(void **state KW_UNUSED) {
    static const size_t sizes[] = {100000, 3, 70000, 0, 16384, 16383, 200000, 1};
    static const uint32_t key_part[] = {0, 1, 1, 0, 2, 0, 2, 1};
    static const size_t pieces[] = {1, 7, 4096, 65536, 1 << 20};
    for (size_t p = 0; p < KW_ARRAY_LEN(pieces); p++) {
        struct fixture fixture;
        struct kw_str replies[3] = {{0}}, want = {0};
        fixture_init(&fixture, 3, get_merge());
        set_key_parts(&fixture, key_part, KW_ARRAY_LEN(key_part));
        for (uint32_t i = 0; i < 3; i++) {
            size_t count = 0;
            for (size_t k = 0; k < KW_ARRAY_LEN(key_part); k++) count += key_part[k] == i;
            kw_str_resp_array(&replies[i], count);
        }
        kw_str_resp_array(&want, KW_ARRAY_LEN(key_part));
        for (size_t k = 0; k < KW_ARRAY_LEN(key_part); k++) {
            append_value(&replies[key_part[k]], sizes[k], (char)('a' + (char)k));
            append_value(&want, sizes[k], (char)('a' + (char)k));
        }
        /* Only part 1 uses tiny chunks, to keep the test fast. */
        for (uint32_t i = 0; i < 3; i++) {
            complete_part_chunked(&fixture, i, &replies[i], pieces[p] < 4096 && i != 1 ? 4096 : pieces[p]);
            kw_str_deinit(&replies[i]);
        }
        expect_output(&fixture, want.data, want.len);
        kw_str_deinit(&want);
    }
}

static void test_unexpected_reply_type_is_an_error(void **state KW_UNUSED) {
    static const char *const malformed[] = {"+OK\r\n",           ":1\r\n", "*-1\r\n",           "$1\r\nx\r\n",
                                            "*1\r\n$1\r\na\r\n", "*0\r\n", "%1\r\n+a\r\n+b\r\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(malformed); i++) {
        for (uint32_t at = 0; at < 2; at++) {
            struct fixture fixture;
            fixture_init(&fixture, 2, get_merge());
            set_key_parts(&fixture, (const uint32_t[]){0, 1, 0, 1}, 4);
            complete_part(&fixture, 1 - at, "*2\r\n$1\r\nx\r\n$1\r\ny\r\n");
            complete_part(&fixture, at, malformed[i]);
            expect_text(&fixture, unexpected);
        }
    }
}

/* If a copy fails to allocate, the client gets an error instead of a partial reply. */
static void test_out_of_memory_is_an_error(void **state KW_UNUSED) {
    struct fixture fixture;
    struct kw_str big = {0};
    fixture_init(&fixture, 2, get_merge());
    set_key_parts(&fixture, (const uint32_t[]){0, 1}, 2);
    kw_str_resp_array(&big, 1);
    append_value(&big, 60000, 'v');
    complete_part_chunked(&fixture, 0, &big, 10000);
    struct kw_request *last = fixture.parent->group->parts[1];
    kw_request_reply_text(fixture.worker, last, "*1\r\n$1\r\nx\r\n", 11);
    struct kw_chunk *drain[64];
    size_t drained = 0;
    /* Drain the pool's free chunks so that the merge must allocate, first for its header and then for a copy. */
    while (drained < KW_ARRAY_LEN(drain)) drain[drained++] = kw_chunk_new_try(fixture.worker->pool, 16384);
    kw_alloc_fail_nth(4);
    kw_reply_queue_complete(fixture.worker, last);
    kw_alloc_fail_nth(0);
    while (drained > 0) kw_chunk_unref(drain[--drained]);
    char head[64] = "";
    kw_outq_peek(&fixture.pipeline->out, head, sizeof(head) - 1);
    assert_memory_equal(head, "-ERR out of memory\r\n", 20);
    expect_text(&fixture, "-ERR out of memory\r\n");
    kw_str_deinit(&big);
}

/* ---- Counts and statuses ---- */

static void test_sums(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, merge_for("del", KW_SERVE_SPLIT_SUM));
    complete_part(&fixture, 0, ":0\r\n");
    complete_part(&fixture, 2, ":4294967296\r\n");
    complete_part(&fixture, 1, ":5\r\n");
    expect_text(&fixture, ":4294967301\r\n");

    static const char *const malformed[] = {"+OK\r\n", "*1\r\n:1\r\n", "$1\r\n1\r\n", ":-1\r\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(malformed); i++) {
        fixture_init(&fixture, 2, merge_for("dbsize", KW_SERVE_SHARDS));
        complete_part(&fixture, 0, ":1\r\n");
        complete_part(&fixture, 1, malformed[i]);
        expect_text(&fixture, unexpected);
    }
}

static void test_all_ok_is_ok(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, merge_for("mset", KW_SERVE_SPLIT_SET));
    for (uint32_t i = 0; i < 3; i++) complete_part(&fixture, i, "+OK\r\n");
    expect_text(&fixture, "+OK\r\n");
    fixture_init(&fixture, 2, merge_for("flushall", KW_SERVE_SHARDS));
    for (uint32_t i = 0; i < 2; i++) complete_part(&fixture, i, "+OK\r\n");
    expect_text(&fixture, "+OK\r\n");
}

static void test_concatenates_arrays(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, merge_for("keys", KW_SERVE_SHARDS));
    complete_part(&fixture, 2, "*1\r\n$1\r\nc\r\n");
    complete_part(&fixture, 0, "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    complete_part(&fixture, 1, "*0\r\n");
    expect_text(&fixture, "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n");
    fixture_init(&fixture, 2, merge_for("keys", KW_SERVE_SHARDS));
    complete_part(&fixture, 0, "*0\r\n");
    complete_part(&fixture, 1, "$-1\r\n");
    expect_text(&fixture, unexpected);
}

static void test_lastsave_returns_oldest(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, merge_for("lastsave", KW_SERVE_SHARDS));
    complete_part(&fixture, 0, ":1700000020\r\n");
    complete_part(&fixture, 2, ":1700000030\r\n");
    complete_part(&fixture, 1, ":1700000010\r\n");
    expect_text(&fixture, ":1700000010\r\n");
    fixture_init(&fixture, 2, merge_for("lastsave", KW_SERVE_SHARDS));
    complete_part(&fixture, 0, ":5\r\n");
    complete_part(&fixture, 1, "+OK\r\n");
    expect_text(&fixture, unexpected);
}

static void test_latency_reset_sums_counts(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 2, merge_for("latency|reset", KW_SERVE_SHARDS));
    complete_part(&fixture, 0, ":2\r\n");
    complete_part(&fixture, 1, ":1\r\n");
    expect_text(&fixture, ":3\r\n");
}

/* ---- Failures ---- */

static void test_first_failed_part_is_the_reply(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 3, get_merge());
    set_key_parts(&fixture, (const uint32_t[]){0, 1, 2}, 3);
    complete_part(&fixture, 0, "*1\r\n$1\r\nx\r\n");
    complete_part(&fixture, 2, "-WRONGTYPE later in order, earlier in time\r\n");
    complete_part(&fixture, 1, "-LOADING first in order\r\n");
    expect_text(&fixture, "-LOADING first in order\r\n");
}

static void test_indoubt_takes_precedence(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 4, merge_for("mset", KW_SERVE_SPLIT_SET));
    complete_part(&fixture, 0, "-OOM not written\r\n");
    complete_part(&fixture, 1, "-INDOUBTFUL is another word\r\n");
    complete_part(&fixture, 2, "-INDOUBT may have run\r\n");
    complete_part(&fixture, 3, "+OK\r\n");
    expect_text(&fixture, "-INDOUBT may have run\r\n");
}

/* Some keys were written, so "did not run" would make the client retry unsafely. */
static void test_partial_write_is_in_doubt(void **state KW_UNUSED) {
    struct fixture fixture;
    for (int all_failed = 0; all_failed < 2; all_failed++) {
        fixture_init(&fixture, 2, merge_for("mset", KW_SERVE_SPLIT_SET));
        fixture.parent->plan.cmd = kw_command_lookup("mset", 4);
        fixture.parent->plan.flags |= KW_REQF_LOCAL; /* skip statistics, which the stub worker lacks */
        complete_part(&fixture, 0, all_failed ? "-CLUSTERDOWN that neither\r\n" : "+OK\r\n");
        complete_part(&fixture, 1, "-CLUSTERDOWN No node. The command did not run.\r\n");
        expect_text(&fixture, all_failed ? "-CLUSTERDOWN that neither\r\n"
                                         : "-INDOUBT The command ran on only some shards. Another shard failed with: "
                                           "CLUSTERDOWN No node.\r\n");
    }
}

static unsigned merges;
static unsigned frees;

static bool count_merge(struct kw_worker *worker, struct kw_request *parent) {
    merges++;
    assert_int_equal(parent->group->parts[1]->reply_type, '-');
    kw_request_reply_text(worker, parent, "+merged\r\n", 9);
    return true;
}

static void count_free(void *context) {
    frees += *(unsigned *)context;
}

static void test_tolerant_merge_sees_failures(void **state KW_UNUSED) {
    struct fixture fixture;
    unsigned one = 1;
    merges = frees = 0;
    fixture_init(&fixture, 2, count_merge);
    fixture.parent->group->tolerant = true;
    fixture.parent->group->context = &one;
    fixture.parent->group->free_context = count_free;
    complete_part(&fixture, 0, "+OK\r\n");
    assert_int_equal(merges, 0);
    complete_part(&fixture, 1, "-ERR no\r\n");
    assert_int_equal(merges, 1);
    assert_int_equal(frees, 1);
    expect_text(&fixture, "+merged\r\n");
}

static void test_frees_parent_after_client_disconnects(void **state KW_UNUSED) {
    struct fixture fixture;
    fixture_init(&fixture, 2, merge_for("del", KW_SERVE_SPLIT_SUM));
    complete_part(&fixture, 0, ":1\r\n");
    fixture.pipeline->queue_head = fixture.pipeline->queue_tail = NULL;
    fixture.pipeline->inflight = 0;
    fixture.pipeline->held_bytes = 0;
    fixture.parent->pipeline = NULL;
    fixture.parent->group->parts[1]->pipeline = NULL;
    complete_part(&fixture, 1, ":1\r\n");
    expect_text(&fixture, "");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_values_are_in_key_order),
        cmocka_unit_test(test_large_values_keep_their_order),
        cmocka_unit_test(test_unexpected_reply_type_is_an_error),
        cmocka_unit_test(test_out_of_memory_is_an_error),
        cmocka_unit_test(test_sums),
        cmocka_unit_test(test_all_ok_is_ok),
        cmocka_unit_test(test_concatenates_arrays),
        cmocka_unit_test(test_lastsave_returns_oldest),
        cmocka_unit_test(test_latency_reset_sums_counts),
        cmocka_unit_test(test_first_failed_part_is_the_reply),
        cmocka_unit_test(test_indoubt_takes_precedence),
        cmocka_unit_test(test_partial_write_is_in_doubt),
        cmocka_unit_test(test_tolerant_merge_sees_failures),
        cmocka_unit_test(test_frees_parent_after_client_disconnects),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
