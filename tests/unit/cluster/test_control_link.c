/* The command timeout of a control link, against a peer on loopback that replies at a fixed pace. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/base.h"
#include "cluster/nodes/control_link.h"

enum { COMMANDS = 12, PACE_MS = 50, TIMEOUT_MS = 4 * PACE_MS };

static struct {
    uv_timer_t timer;
    struct kw_control_link *link;
    int listener, peer;
    unsigned budget; /* replies that the peer still sends, including that of the handshake */
    unsigned replies, failures;
} test;

static void on_reply(void *ctx KW_UNUSED, const struct redisReply *reply) {
    *(reply ? &test.replies : &test.failures) += 1;
}

static void on_up(void *ctx KW_UNUSED) {
    const char *argv[] = {"PING"};
    for (int i = 0; i < COMMANDS; i++)
        assert_int_equal(kw_control_link_command(test.link, on_reply, NULL, 1, argv, NULL), 0);
}

/* The peer sends each reply only after more bytes have arrived: see base/resp/wake.h. */
static void on_tick(uv_timer_t *timer) {
    static const char pong[] = "+PONG\r\n";
    char request[4096];
    if (test.peer < 0) test.peer = accept(test.listener, NULL, NULL);
    if (test.replies + test.failures == COMMANDS) {
        kw_control_link_close(test.link, NULL, NULL);
        uv_close((uv_handle_t *)timer, NULL);
    } else if (test.budget > 0 && recv(test.peer, request, sizeof(request), MSG_DONTWAIT) > 0) {
        test.budget--;
        (void)send(test.peer, pong, sizeof(pong) - 1, MSG_NOSIGNAL);
    }
}

/* Sends all commands at once. The peer replies to the first `replies` of them. */
static void run_pipeline(unsigned replies) {
    static const struct kw_control_link_auth auth = {0};
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof(address);
    uv_loop_t loop;
    test =
        (typeof(test)){.listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), .peer = -1, .budget = 1 + replies};
    assert_int_equal(bind(test.listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(test.listener, 1), 0);
    assert_int_equal(getsockname(test.listener, (struct sockaddr *)&address, &size), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    struct kw_control_link_options options = {.host = "127.0.0.1",
                                              .port = ntohs(address.sin_port),
                                              .auth = &auth,
                                              .connect_timeout_ms = 60000,
                                              .command_timeout_ms = TIMEOUT_MS,
                                              .on_up = on_up};
    test.link = kw_control_link_new(&loop, &options);
    uv_timer_init(&loop, &test.timer);
    uv_timer_start(&test.timer, on_tick, PACE_MS, PACE_MS);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
    close(test.peer);
    close(test.listener);
}

/* Valkey replicates each CLUSTER SETSLOT before it runs the next, so a window of slots can take many timeouts. */
static void test_a_pipeline_may_outlast_the_timeout(void **state KW_UNUSED) {
    run_pipeline(COMMANDS);
    assert_int_equal(test.replies, COMMANDS);
}

static void test_a_pipeline_that_stalls_times_out(void **state KW_UNUSED) {
    run_pipeline(1);
    assert_int_equal(test.failures, COMMANDS - 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_pipeline_may_outlast_the_timeout),
        cmocka_unit_test(test_a_pipeline_that_stalls_times_out),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
