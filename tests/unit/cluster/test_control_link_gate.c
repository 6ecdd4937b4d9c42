/* The gate of a control link, against a peer on loopback that reads only when the test lets it. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/alloc.h"
#include "cluster/nodes/control_link.h"

enum { TIMEOUT_MS = 600000, FILLER_BYTES = 32 << 20 }; /* more than the kernel buffers */

static struct {
    uv_loop_t loop;
    struct kw_control_link *link;
    int listener, peer;
    bool is_open;
    unsigned failures;
} test;

static bool is_open(const void *ctx KW_UNUSED) {
    return test.is_open;
}

static void on_reply(void *ctx KW_UNUSED, const struct redisReply *reply) {
    test.failures += !reply;
}

static int connect_link(void **state KW_UNUSED) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof(address);
    char ping[64];
    test = (typeof(test)){.listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), .peer = -1, .is_open = true};
    assert_int_equal(bind(test.listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(test.listener, 1), 0);
    assert_int_equal(getsockname(test.listener, (struct sockaddr *)&address, &size), 0);
    assert_int_equal(uv_loop_init(&test.loop), 0);
    struct kw_control_link_options options = {.host = "127.0.0.1",
                                              .port = ntohs(address.sin_port),
                                              .connect_timeout_ms = TIMEOUT_MS,
                                              .command_timeout_ms = TIMEOUT_MS};
    test.link = kw_control_link_new(&test.loop, &options);
    kw_control_link_set_gate(test.link, (struct kw_control_link_gate){.is_open = is_open});
    while (!kw_control_link_is_up(test.link)) {
        uv_run(&test.loop, UV_RUN_NOWAIT);
        if (test.peer < 0) test.peer = accept(test.listener, NULL, NULL);
        if (recv(test.peer, ping, sizeof(ping), MSG_DONTWAIT) > 0) (void)send(test.peer, "+PONG\r\n", 7, 0);
    }
    return 0;
}

static int close_link(void **state KW_UNUSED) {
    kw_control_link_close(test.link, NULL, NULL);
    uv_run(&test.loop, UV_RUN_DEFAULT);
    close(test.peer);
    close(test.listener);
    return uv_loop_close(&test.loop);
}

static void fill_socket(void) {
    char *filler = kw_calloc(FILLER_BYTES, 1);
    const char *argv[] = {filler};
    assert_int_equal(kw_control_link_command(test.link, on_reply, NULL, 1, argv, (size_t[]){FILLER_BYTES}), 0);
    kw_free(filler);
}

/* Its last argument is the only '!' in the output. */
static void send_change(void) {
    assert_int_equal(kw_control_link_command(test.link, on_reply, NULL, 2, (const char *[]){"DEL", "!"}, NULL), 0);
}

/* Returns false if the connection ends before the peer has read that command. */
static bool change_arrives(void) {
    static char input[1 << 16];
    for (;;) {
        uv_run(&test.loop, UV_RUN_NOWAIT);
        ssize_t len = recv(test.peer, input, sizeof(input), MSG_DONTWAIT);
        if (len == 0) return false;
        if (len > 0 && memchr(input, '!', (size_t)len)) return true;
    }
}

static void test_corked_output_is_discarded(void **state KW_UNUSED) {
    kw_control_link_cork(test.link, true);
    send_change();
    test.is_open = false;
    kw_control_link_cork(test.link, false);
    assert_int_equal(test.failures, 0); /* callbacks never run inline */
    assert_false(change_arrives());
    while (test.failures == 0) uv_run(&test.loop, UV_RUN_ONCE);
}

static void test_output_behind_a_full_socket_is_discarded(void **state KW_UNUSED) {
    fill_socket();
    send_change();
    test.is_open = false;
    uv_sleep(20); /* the process is paused */
    assert_false(change_arrives());
    assert_int_equal(test.failures, 2);
}

static void test_an_open_gate_passes_both(void **state KW_UNUSED) {
    kw_control_link_cork(test.link, true);
    fill_socket();
    send_change();
    kw_control_link_cork(test.link, false);
    uv_sleep(20);
    assert_true(change_arrives());
    assert_int_equal(test.failures, 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_corked_output_is_discarded, connect_link, close_link),
        cmocka_unit_test_setup_teardown(test_output_behind_a_full_socket_is_discarded, connect_link, close_link),
        cmocka_unit_test_setup_teardown(test_an_open_gate_passes_both, connect_link, close_link),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
