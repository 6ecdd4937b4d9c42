/*
 * Correction of the receiver count in PUBLISH and SPUBLISH replies, inside and outside transactions, and the replies
 * that must pass through unchanged. Uses a real subscriber registry, and a stub worker and node.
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
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/publish_count.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/upstream/link.h"

static struct kw_server server;
static struct kw_receivers *receivers;
static struct kw_worker *worker;
static struct kw_node node;
static struct kw_link *upstream;
static struct kw_request *req;
static const char *corrections; /* the node's reply to the query */
static struct kw_request query;

int __wrap_kw_link_send_internal(struct kw_link *link, const struct kw_reply_handler *handler, const char *bytes,
                                 size_t len);

int __wrap_kw_link_send_internal(struct kw_link *link, const struct kw_reply_handler *handler,
                                 const char *bytes KW_UNUSED, size_t len KW_UNUSED) {
    query.internal.handler = handler;
    link->tail = &query;
    return 0;
}

static void send_request(void) {
    assert_int_equal(kw_publish_count_query(upstream, req, NULL, 0), 0);
    query.internal.handler->reply(upstream, &query, corrections, strlen(corrections));
}

/* "news" has 3 clients that share one subscription on the node. The shard channel of that name has 5. */
static int set_up(void **state KW_UNUSED) {
    server.receivers = receivers = kw_receivers_new();
    worker = kw_calloc(1, sizeof(*worker));
    worker->server = &server;
    worker->pool = kw_pool_new();
    corrections = "-ERR unknown command\r\n";
    upstream = kw_calloc(1, sizeof(*upstream));
    upstream->worker = worker;
    upstream->node = &node;
    req = kw_request_new(worker);
    kw_receivers_add(receivers, KW_TOPIC_CHANNEL, kw_arg_of("news"), 3, 1);
    kw_receivers_add(receivers, KW_TOPIC_SHARD, kw_arg_of("news"), 5, 1);
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    kw_request_free(worker, req);
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
    kw_free(upstream->counts);
    kw_free(upstream);
    kw_free(worker);
    kw_receivers_free(receivers);
    return 0;
}

/* Checks the client's reply when the node sends `reply`. */
static void assert_reply(const char *reply, const char *want) {
    char got[512] = "";
    kw_request_reply_text(worker, req, reply, strlen(reply));
    kw_publish_count_correct(upstream, req);
    assert_true(req->reply.bytes < sizeof(got));
    kw_outq_peek(&req->reply, got, sizeof(got) - 1);
    assert_string_equal(got, want);
}

static void assert_counted(const char *frame, const char *reply, const char *want) {
    kw_request_frame_clear(worker, &req->frame);
    assert_int_equal(kw_request_copy_frame(worker, req, frame, strlen(frame)), 0);
    send_request();
    assert_reply(reply, want);
}

static void set_command(const char *name) {
    req->plan.cmd = kw_command_lookup(name, strlen(name));
    assert_non_null(req->plan.cmd);
}

#define PUBLISH(name)  "*3\r\n$7\r\nPUBLISH\r\n$4\r\n" name "\r\n$2\r\nhi\r\n"
#define SPUBLISH(name) "*3\r\n$8\r\nSPUBLISH\r\n$4\r\n" name "\r\n$2\r\nhi\r\n"
#define MULTI          "*1\r\n$5\r\nMULTI\r\n"
#define EXEC           "*1\r\n$4\r\nEXEC\r\n"
#define INCR           "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n"

static void test_corrects_receiver_count(void **state KW_UNUSED) {
    set_command("publish");
    assert_counted(PUBLISH("news"), ":1\r\n", ":3\r\n");
    assert_counted(PUBLISH("news"), ":4\r\n", ":6\r\n"); /* plus three external subscribers */
    assert_counted(PUBLISH("NEWS"), ":2\r\n", ":2\r\n");
    set_command("spublish");
    assert_counted(SPUBLISH("news"), ":1\r\n", ":5\r\n");
}

static void test_prefers_the_corrections_of_the_module(void **state KW_UNUSED) {
    char long_name[400];
    snprintf(long_name, sizeof(long_name), "*3\r\n$7\r\nPUBLISH\r\n$300\r\n%0300d\r\n$2\r\nhi\r\n", 0);
    set_command("publish");
    corrections = "*1\r\n:99\r\n";
    assert_counted(PUBLISH("news"), ":1\r\n", ":100\r\n");
    assert_counted(long_name, ":1\r\n", ":100\r\n");
    set_command("exec");
    req->plan.skipped_replies = 4;
    corrections = "*2\r\n:10\r\n:-1\r\n";
    assert_counted(MULTI PUBLISH("news") INCR PUBLISH("none") EXEC, "*3\r\n:2\r\n:1\r\n:1\r\n",
                   "*3\r\n:12\r\n:1\r\n:0\r\n");
    corrections = "*2\r\n:0\r\n:0\r\n"; /* from another shard than the channel's */
    assert_counted(MULTI PUBLISH("news") INCR PUBLISH("none") EXEC, "*3\r\n:0\r\n:1\r\n:0\r\n",
                   "*3\r\n:3\r\n:1\r\n:0\r\n");
}

/* A message can reach its subscribers, and they can leave, before the publisher's worker reads the node's reply. */
static void test_counts_clients_as_of_sending(void **state KW_UNUSED) {
    set_command("publish");
    assert_counted(PUBLISH("news"), ":1\r\n", ":3\r\n");
    send_request();
    kw_receivers_add(receivers, KW_TOPIC_CHANNEL, kw_arg_of("news"), 2, 0);
    assert_reply(":1\r\n", ":3\r\n");
    send_request();
    kw_receivers_add(receivers, KW_TOPIC_CHANNEL, kw_arg_of("news"), -5, -1);
    assert_reply(":1\r\n", ":5\r\n");
}

static void test_errors_are_unchanged(void **state KW_UNUSED) {
    set_command("publish");
    assert_counted(PUBLISH("news"), "-NOPERM no\r\n", "-NOPERM no\r\n");
    assert_counted(PUBLISH("news"), "+QUEUED\r\n", "+QUEUED\r\n");
}

/* Only the channel is needed. A large message is not retained. */
static void test_finds_channel_of_large_message(void **state KW_UNUSED) {
    static const char head[] = "*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$99999\r\n";
    set_command("publish");
    assert_non_null(kw_outq_copy_try(&req->frame.rest, worker->pool, head, sizeof(head) - 1, 64));
    send_request();
    assert_reply(":1\r\n", ":3\r\n");
}

/* The count is corrected only if the retained bytes include the entire channel name. */
static void test_truncated_frame(void **state KW_UNUSED) {
    static const char frame[] = PUBLISH("news");
    size_t channel_end = (size_t)(strstr(frame, "news") - frame) + 4;
    set_command("publish");
    for (size_t len = 1; len < sizeof(frame); len++) {
        char cut[sizeof(frame)] = "";
        memcpy(cut, frame, len);
        assert_counted(cut, ":1\r\n", len >= channel_end ? ":3\r\n" : ":1\r\n");
    }
}

static void test_corrects_each_publish_in_transaction(void **state KW_UNUSED) {
    set_command("exec");
    req->plan.skipped_replies = 5;
    assert_counted(MULTI INCR PUBLISH("news") SPUBLISH("news") INCR EXEC, "*4\r\n:1\r\n:1\r\n:1\r\n:2\r\n",
                   "*4\r\n:1\r\n:3\r\n:5\r\n:2\r\n");
}

static void test_skips_other_elements(void **state KW_UNUSED) {
    set_command("exec");
    req->plan.skipped_replies = 5;
    assert_counted(MULTI INCR INCR PUBLISH("news") PUBLISH("news") EXEC,
                   "*4\r\n*2\r\n$3\r\n:\r\n\r\n*1\r\n:1\r\n%1\r\n+a\r\n_\r\n-ERR no\r\n:1\r\n",
                   "*4\r\n*2\r\n$3\r\n:\r\n\r\n*1\r\n:1\r\n%1\r\n+a\r\n_\r\n-ERR no\r\n:3\r\n");
}

static void test_aborted_transaction_is_unchanged(void **state KW_UNUSED) {
    set_command("exec");
    req->plan.skipped_replies = 2;
    assert_counted(MULTI PUBLISH("news") EXEC, "*-1\r\n", "*-1\r\n");
    assert_counted(MULTI PUBLISH("news") EXEC, "_\r\n", "_\r\n");
    assert_counted(MULTI PUBLISH("news") EXEC, "-EXECABORT no\r\n", "-EXECABORT no\r\n");
}

/* A count is corrected only if its command was retained, and the reply is complete. */
static void test_mismatched_reply_is_unchanged(void **state KW_UNUSED) {
    static const char commands[] = MULTI PUBLISH("news") PUBLISH("news") EXEC, reply[] = "*2\r\n:1\r\n:1\r\n";
    set_command("exec");
    req->plan.skipped_replies = 3;
    assert_counted(commands, "*1\r\n:1\r\n", "*1\r\n:1\r\n");
    assert_counted(commands, "*0\r\n", "*0\r\n");
    for (size_t len = 1; len < sizeof(reply) - 1; len++) {
        char cut[sizeof(reply)] = "";
        memcpy(cut, reply, len);
        assert_counted(commands, cut, cut);
    }
    size_t needed = strlen(MULTI PUBLISH("news") PUBLISH("news"));
    for (size_t len = 1; len < sizeof(commands); len++) {
        char cut[sizeof(commands)] = "";
        memcpy(cut, commands, len);
        const char *first = len >= strlen(MULTI PUBLISH("news")) ? "*2\r\n:3\r\n:1\r\n" : reply;
        assert_counted(cut, reply, len >= needed ? "*2\r\n:3\r\n:3\r\n" : first);
    }
}

static void test_fragmented_reply(void **state KW_UNUSED) {
    static const char reply[] = "*2\r\n:1\r\n:1\r\n";
    char got[64] = "";
    set_command("exec");
    req->plan.skipped_replies = 3;
    assert_int_equal(
        kw_request_copy_frame(worker, req, MULTI INCR PUBLISH("news") EXEC, strlen(MULTI INCR PUBLISH("news") EXEC)),
        0);
    send_request();
    for (size_t i = 0; i < sizeof(reply) - 1; i++) {
        struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, 1);
        assert_non_null(chunk);
        chunk->data[0] = reply[i];
        chunk->len = 1;
        assert_int_equal(kw_outq_ref_try(&req->reply, worker->pool, chunk, 0, 1), 0);
        kw_chunk_unref(chunk);
    }
    kw_publish_count_correct(upstream, req);
    kw_outq_peek(&req->reply, got, sizeof(got) - 1);
    assert_string_equal(got, "*2\r\n:1\r\n:3\r\n");
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_corrects_receiver_count),
        TEST(test_prefers_the_corrections_of_the_module),
        TEST(test_counts_clients_as_of_sending),
        TEST(test_errors_are_unchanged),
        TEST(test_finds_channel_of_large_message),
        TEST(test_truncated_frame),
        TEST(test_corrects_each_publish_in_transaction),
        TEST(test_skips_other_elements),
        TEST(test_aborted_transaction_is_unchanged),
        TEST(test_mismatched_reply_is_unchanged),
        TEST(test_fragmented_reply),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
